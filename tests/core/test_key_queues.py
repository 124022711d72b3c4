"""Which jobs form a batch. A key is one letter."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.key_queues import KeyQueues, Queued


class Job(Queued):
    def __init__(self, keys, kind=None, share=0.0):
        self.keys, self.kind, self.share = keys, kind, share


def batches(*jobs):
    """The keys of the jobs in each batch, if one batch runs at a time."""
    queues, found = KeyQueues(parts_max=4), []
    queues.put_back(jobs)
    for job in jobs:
        if job in queues.waiting():
            taken, keys = queues.take(job.keys[0])
            found.append(" ".join(each.keys for each in taken))
            queues.release(keys)
    return found


class KeyQueuesTests(SynchronousTestCase):
    def test_keys_connect_jobs_up_to_the_limit(self):
        for expected in (
            ["a a", "b"],
            ["ab cd ac"],
            ["ka kb kc k", "kd"],
            ["abcde abcde a", "af"],
        ):
            self.assertEqual(batches(*map(Job, " ".join(expected).split())), expected)

    def test_shares_and_halving(self):
        jobs = [Job("a", share=1 / 9) for _ in range(10)]
        self.assertEqual([each.count("a") for each in batches(*jobs)], [9, 1])
        for job in jobs:
            job.halve(7)
        self.assertEqual([each.count("a") for each in batches(*jobs)], [4, 4, 2])

    def test_a_job_passes_another_kind_only_at_a_key_that_its_batch_holds(self):
        self.assertEqual(batches(Job("a"), Job("ax", 1), Job("ab")), ["a ab", "ax"])
        self.assertEqual(batches(Job("a"), Job("b", 1), Job("ab")), ["a", "b", "ab"])

    def test_a_job_waits_for_all_its_keys_and_makes_way_when_it_leaves(self):
        queues, both, behind = KeyQueues(4), Job("ab"), Job("b")
        self.assertTrue(queues.begin(Job("a")))
        for job in both, behind:
            self.assertFalse(queues.begin(job))
            queues.add(job)
        self.assertIsNone(queues.take("b"))
        self.assertEqual([queues.remove(both), queues.remove(both)], [True, False])
        self.assertEqual(queues.take("b"), ([behind], ["b"]))

    def test_any_jobs_end_once_in_order_and_batches_share_no_key(self):
        for key_count in (3, 8, 40):
            random, queues, running, came, ended = Random(key_count), KeyQueues(6), [], [], []
            while len(came) < 300 or running:
                if len(came) < 300 and (not running or random.random() < 0.8):
                    keys = random.sample(range(key_count), random.randint(1, 3))
                    came.append(Job(keys, random.random() < 0.2, 0.1))
                    queues.add(came[-1])
                else:
                    jobs, keys = running.pop(random.randrange(len(running)))
                    self.assertLessEqual(len(keys), 6)
                    self.assertEqual(len({each.kind for each in jobs}), 1)
                    ended += jobs[: (count := random.randrange(10))]
                    queues.put_back(jobs[count:])
                    queues.release(keys)
                running += filter(None, map(queues.take, keys))
                self.assertCountEqual([key for _, held in running for key in held], queues.holders)
            for key, kind in {(key, each.kind) for each in came for key in each.keys}:
                own = {each for each in came if key in each.keys and each.kind == kind}
                self.assertEqual(*([e for e in some if e in own] for some in (came, ended)))
