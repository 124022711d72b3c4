"""Makes plain sentences of events: "node-2 is silent. It led partitions 6 and 9 to 11."

The log of a node, ``kvcli events`` and the page show the same sentences. The log has the events of
its own node only, and the others have those of all nodes.

`EventTimeline` takes events and gives items. An item is one thing that happened, from many events:
the elections after a lost node are one item. An item can grow. So it comes again under its id, with
a new text.
"""

from kvtwist.core.timeline.episodes import TimelineItem
from kvtwist.core.timeline.lines import TimelineLines
from kvtwist.core.timeline.timeline import EventTimeline

__all__ = ["EventTimeline", "TimelineItem", "TimelineLines"]
