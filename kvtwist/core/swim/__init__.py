"""SWIM with Lifeguard: which members are alive, without any input or output.

What goes in:

* time (`Swim.tick`)
* signs of life (`Swim.heard`), and closed ports (`Swim.refused`)
* messages from other members (`Swim.receive`)
* the members that the map lists (`Swim.follow`)

What comes out:

* messages to other members (`Swim.take_messages`)
* new states of members (`Swim.take_changes`)

**What the caller must do:**

1. Call `Swim.follow` first, and after each change of the map.
2. Call `Swim.tick` every 50 ms. If ticks were missed, say how many. Do not make up for them.
3. Call `Swim.heard` for each node heartbeat and each Raft message. Node heartbeats come at least
   every 0.2 s.
4. Check that a message is from its sender, by name and identity, before `Swim.receive`.
5. After each of these calls, take the messages and send them, and take the changes. A message that
   cannot be sent may be dropped.

**What the caller must not do:** change Raft groups only because a member is suspect or dead. Gossip
is a hint, and can be wrong (W1).

The cost for each member is constant: it sends one ping and one ack a second on average, however
many members there are. `docs/internals/failure-detection.md` describes how it behaves.

The modules, from the bottom up:

* `messages`: the values
* `awareness`, `suspicion`: the arithmetic of Lifeguard
* `gossip_updates`: which gossip update counts, and how often it is repeated
* `rotation`: whose turn it is
* `members`: what the node knows of each member
* `swim`: probes and messages
"""

from kvtwist.core.swim.messages import GossipUpdate, Kind, Liveness, Message, State
from kvtwist.core.swim.swim import Swim

__all__ = ["GossipUpdate", "Kind", "Liveness", "Message", "State", "Swim"]
