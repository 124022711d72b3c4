"""An unchanged pretalx runs without Redis, and survives a node's loss. Its cache, its sessions and
Celery's broker and result backend are in kvtwist."""

from contextlib import closing

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.pretalx_site import ORGANISER, PASSWORD, Browser, Site
from tests.interop.servers import eventually

SPEAKERS = [f"speaker-{number}@conference.test" for number in range(6)]
EVENT = "/orga/event/conf"


def propose(browser, speaker):
    """The steps of the form are kept in the session."""
    step = browser.get("/conf/submit/").url.path
    step = browser.submit(step, title=f"Talk of {speaker}", abstract="A talk.", content_locale="en")
    account = {"register_password": PASSWORD, "register_password_repeat": PASSWORD}
    step = browser.submit(step, register_name="S", register_email=speaker, **account)
    end = browser.submit(step, name="S", biography="A speaker.")
    assert end == "/conf/me/submissions/", end


class PretalxTests(SynchronousTestCase):
    def test_each_accepted_speaker_gets_one_mail(self):
        with closing(Site()) as site:
            try:
                site.start()
                self.check(site)
            except Exception as error:
                raise self.failureException(f"{error}\n{site.logs()}") from error

    def check(self, site):
        organiser = Browser(site)
        organiser.get("/orga/login/")
        organiser.submit("/orga/login/", login_email=ORGANISER, login_password=PASSWORD)
        for speaker in SPEAKERS:
            propose(Browser(site), speaker)
        for code in site.database.sql("SELECT code FROM submission_submission").split():
            organiser.submit(f"{EVENT}/submissions/{code}/accept")

        # One task enqueues a task for each mail, and the page shows its progress and its result.
        leader = site.leader_of_tasks()
        progress = organiser.submit(f"{EVENT}/mails/outbox/send")
        self.assertIn("async_id=", progress)
        leader.kill()
        eventually("the result", lambda: "have been processed" in organiser.get(progress).text)

        def is_idle():
            """pretalx delays the receipt for a proposal by a minute, so those may still wait."""
            stats, receipts = site.tasks.stats(), site.mails("We have received")
            is_whole = stats.delayed + len(receipts) == len(SPEAKERS)
            return is_whole and not (stats.waiting or stats.running)

        eventually("the tasks", is_idle)
        self.assertEqual(site.mails("we accept"), SPEAKERS)
        organiser.get("/healthcheck/")  # it writes and reads the cache
        self.assertEqual(site.tasks.stats().dead, 0)
        self.assertNotIn("Traceback", site.logs())
        for prefix in ("django:cache:", "session:", "celery:result:"):
            self.assertTrue(site.kv.count(prefix), f"the site has stored nothing under {prefix}")
