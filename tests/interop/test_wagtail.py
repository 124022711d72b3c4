"""An unchanged Wagtail has its cache, sessions and tasks in kvtwist, and survives a node's loss."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from tests.interop.wagtail_site import DJANGO_5, DJANGO_6, Editor, Site
from tests.storage.test_crashes import RootCase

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

DISK_BYTES = 128 << 20
PAGE_BYTES = 100_000
CRAWLED_PAGES = DISK_BYTES * 5 // 4 // PAGE_BYTES
PAGES_PER_LOGIN = 200
CACHED_URLS = f"""\
import os

from django.http import HttpResponse
from django.urls import path
from django.views.decorators.cache import cache_page

from mysite.urls import urlpatterns as others


@cache_page(3600)
def noise(request, number):
    return HttpResponse(os.urandom({PAGE_BYTES}))


urlpatterns = [path("noise/<int:number>/", noise), *others]
"""


def crawl(site):
    """Fill the cache with more than a disk holds. Other users log in meanwhile, and afterwards."""
    browser = site.browser()
    for number in range(1, CRAWLED_PAGES + 1):
        reply = browser.get(f"/noise/{number}/")
        assert reply.status_code == 200, f"page {number} of the crawler: {reply.status_code}"
        if number % PAGES_PER_LOGIN == 0 or number == CRAWLED_PAGES:
            Editor(site).get("/admin/")
    assert browser.get(f"/noise/{number}/").content == reply.content, "the page was not cached"


class WagtailTests(RootCase):
    def test_django_5(self):
        self.check(DJANGO_5)

    def test_django_6(self):
        self.check(DJANGO_6)

    def test_beside_a_crawler_on_small_disks(self):
        options = f"size={DISK_BYTES},mode=700"
        disks = [self.mounted("-t", "tmpfs", "-o", options, "tmpfs") for _ in range(3)]
        with self.site(DJANGO_5) as site:
            for number, disk in enumerate(disks, 1):
                (site.cluster.directory / f"node-{number}.kvtwist").symlink_to(disk)
            (site.cluster.directory / "cached_urls.py").write_text(CACHED_URLS)
            site.start('ROOT_URLCONF = "cached_urls"')
            with ThreadPoolExecutor(1) as threads:
                crawler = threads.submit(crawl, site)
                editor = self.rename_and_search(site)
                crawler.result()

            editor.rename_page(editor.add_page("Untitled"), "Yew")  # the first session still works
            site.wait_for_tasks()
            self.assertTrue(editor.finds_page("Yew"))
            self.assert_sound_site(site)
            eviction = json.loads(site.cluster.kvcli("status", "--json").stdout)["eviction"]
            self.assertEqual(eviction["bytes_max"], DISK_BYTES // 8)
            self.assertGreater(eviction["evicted_keys"], 0)
            self.assertEqual(eviction["oversized_keys"], 0)

    def check(self, stack):
        with self.site(stack) as site:
            site.start()
            self.rename_and_search(site)
            self.assert_sound_site(site)

    @contextmanager
    def site(self, stack):
        with closing(Site(stack)) as site:
            try:
                yield site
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
        return editor

    def assert_sound_site(self, site):
        self.assertEqual(site.tasks.stats().dead, 0)
        self.assertNotIn("Traceback", site.logs())  # nor has a retry hidden an error
        for prefix in ("django:cache:", "session:", "django:default:"):
            self.assertTrue(site.kv.count(prefix), f"the site has stored nothing under {prefix}")
