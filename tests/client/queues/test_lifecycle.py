"""The rules of the state machine, for each state and event."""

from itertools import product
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.queues.model.lifecycle import (
    ENDED,
    Action,
    Event,
    State,
    after_crash,
    next_move,
    step,
)
from kvtwist.client.queues.model.metadata import JobMetadata
from kvtwist.client.queues.model.policy import Policy
from tests.seeds import FIRST_SEED

USUAL, STRICT = Policy(3, (7.0,)), Policy(3, (7.0,), True)
ENDINGS = Event.RETURN, Event.FAILURE, Event.INTERRUPT, Event.STOP, Event.LOSS, Event.OUTAGE
ENDINGS += (Event.MISUSE,)


def causes(policy, *actions):
    return {pair for pair in product(State, Event) if step(*pair, policy)[1] in actions}


def moved(metadata, event, policy):
    running = metadata.begun("worker", False, 0.0)
    return next_move(step(State.RUNNING, event, policy)[1], running, policy, "why", 0.0)


class LifecycleTests(SynchronousTestCase):
    def test_the_table_of_the_manual(self):
        failure = 1, 1, "why", 7
        for event, usual, strict in (
            (Event.FAILURE, failure, failure),
            (Event.INTERRUPT, (1, 0, "why", 0), failure),
            (Event.OUTAGE, (0, 0, "why", 5), failure),
            (Event.STOP, (0, 0, "", 0), failure),
            (Event.RELEASE, (0, 0, "", 0), (0, 0, "", 0)),
        ):
            for policy, wanted in ((USUAL, usual), (STRICT, strict)):
                metadata, seconds, _ = moved(JobMetadata(), event, policy)
                self.assertEqual(
                    (metadata.attempt, metadata.counted, metadata.error, seconds), wanted, event
                )

    def test_only_a_plain_return_removes_a_job_without_done(self):
        found = {each for each in causes(USUAL, Action.REMOVE) if each[1] is not Event.DONE}
        self.assertEqual(found, {(State.RUNNING, Event.RETURN)})

    def test_strict_counting_frees_only_a_release_and_a_job_that_has_not_begun(self):
        free = causes(STRICT, Action.RELEASE, Action.RECORD, Action.POSTPONE)
        found = {each for each in free if each[1] is not Event.RELEASE}
        self.assertEqual(found, {(State.CLAIMED, Event.STOP)})

    def test_the_end_of_the_program_ends_the_claim(self):
        begun = {*State} - {State.CLAIMING, State.CLAIMED}
        for state, ending, answer in product(begun, ENDINGS, (Event.WRITTEN, Event.GIVE_UP)):
            self.assertIn(step(step(state, ending, USUAL)[0], answer, USUAL)[0], ENDED)
        for state, event in product(ENDED, Event):
            self.assertIn(step(state, event, USUAL)[0], ENDED)

    def test_any_mix_of_failures_interruptions_and_crashes_ends(self):
        random = Random(FIRST_SEED)
        for (policy, most), _ in product(((USUAL, 3 * 11), (STRICT, 3)), range(200)):
            metadata, weights = JobMetadata(), [random.random() ** 4 for _ in range(3)]
            for event in random.choices((Event.FAILURE, Event.INTERRUPT, None), weights, k=most):
                if event is None:
                    metadata = after_crash(
                        metadata.begun("", False, 0.0), metadata.attempt + 1, policy, 0.0
                    )
                else:
                    metadata = moved(metadata, event, policy).metadata
                if policy.is_spent(metadata):
                    break
            self.assertTrue(policy.is_spent(metadata), metadata)
