"""An unchanged Wagtail has its cache, sessions and tasks in kvtwist, and survives a node's loss."""

from contextlib import closing

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.wagtail_site import DJANGO_5, DJANGO_6, Editor, Site

NAMES = ("Ash", "Birch", "Cedar", "Elm", "Fir", "Larch", "Maple", "Oak", "Pine", "Willow")

SLOW_RENAMES = """
    CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_sleep(0.25); RETURN NULL; END';
""" + "".join(
    f"""
    CREATE CONSTRAINT TRIGGER delay AFTER UPDATE ON {table} INITIALLY DEFERRED
        FOR EACH ROW WHEN (OLD.title <> NEW.title) EXECUTE FUNCTION delay();
    """
    for table in ("wagtailcore_page", "wagtailimages_image")
)
"""Commits take long, as with a slow standby. So a task that is stored before its commit has the
time to index the old title."""


class WagtailTests(SynchronousTestCase):
    def test_django_5(self):
        self.check(DJANGO_5)

    def test_django_6(self):
        self.check(DJANGO_6)

    def check(self, stack):
        site = self.enterContext(closing(Site(stack)))
        try:
            site.start()
            self.rename_and_search(site)
        except Exception as error:
            raise self.failureException(f"{error}\n{site.logs()}") from error

    def rename_and_search(self, site):
        editor = Editor(site)
        pages = {name: editor.add_page(f"Untitled {n}") for n, name in enumerate(NAMES)}
        images = {name: editor.add_image(f"Untitled {n}") for n, name in enumerate(NAMES)}
        site.wait_for_tasks()
        site.database.sql(SLOW_RENAMES)
        leader = site.leader_of_tasks()

        for name in NAMES:
            editor.rename_page(pages[name], name)
            if name == NAMES[len(NAMES) // 2]:  # the page's tasks have just been stored
                leader.kill()
            editor.rename_image(images[name], name)
        site.wait_for_tasks()

        missing = [f"page {name}" for name in NAMES if not editor.finds_page(name)]
        missing += [f"image {name}" for name in NAMES if not editor.finds_image(images[name], name)]
        self.assertEqual(missing, [])
        self.assertEqual(site.tasks.stats().dead, 0)
        self.assertNotIn("Traceback", site.logs())  # nor has a retry hidden an error
        for prefix in ("django:cache:", "session:", "django:default:"):
            self.assertTrue(site.kv.count(prefix), f"the site has stored nothing under {prefix}")
