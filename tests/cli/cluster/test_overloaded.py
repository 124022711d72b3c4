"""Status and the dashboard name the nodes that refuse requests for lack of CPU time."""

from kvtwist.cli.cluster.status import _missing
from kvtwist.cli.cluster.survey import survey_of
from kvtwist.cli.exit_codes import EXIT_UNAVAILABLE
from kvtwist.cli.run import exit_code_of
from kvtwist.core.status.dashboard_messages import view_of
from kvtwist.core.status.status import status_object
from kvtwist.errors import NotDone
from kvtwist.proxies.http.consul.replies import of_error
from kvtwist.wire.overload.admission_control import AdmissionControl
from tests.client.recipes.case import start
from tests.durable import DurableCase


class OverloadedTests(DurableCase):
    size = 3

    def setUp(self):
        super().setUp()
        self.put("a", "")
        after = self.cluster.network.clock.after
        self.patch(AdmissionControl, "try_admit", lambda *_: False)
        self.patch(AdmissionControl, "wait", lambda *args: after(0.1, args[-1], False))
        call = self.client.put("a", "")
        self.cluster.run(5.2)
        self.error = self.failureResultOf(call, NotDone).value

    def survey(self):
        survey = survey_of(self.client)
        self.result(start(survey.ask_everything(self.cluster.addresses)))
        return survey

    def test_it_is_a_warning_that_passes(self):
        survey = self.survey()
        found = status_object(survey)
        (name,) = (each["name"] for each in found["nodes"] if each["is_overloaded"])
        level, text, more = view_of(survey, {}).summary
        self.assertEqual(found["summary"], {"level": level, "text": text, "more": more})
        self.assertEqual(level, "warn")
        self.assertIn(f"{name} is overloaded", text)
        self.assertIn("kvcli top", more)
        self.assertEqual(_missing(survey), "")
        self.assertFalse(any(each["not_ready"] for each in found["nodes"]))
        self.cluster.run(10)
        found = status_object(self.survey())
        self.assertEqual(found["summary"]["level"], "good")

    def test_an_outage_comes_first(self):
        (name,) = self.survey().overloaded()
        for number in {1, 2, 3} - {int(name[-1])}:
            self.cluster.crash(number)
        level, text, more = view_of(self.survey(), {}).summary
        self.assertEqual(level, "bad")
        self.assertIn("Nothing can be read", text)
        self.assertRegex(more, f"{name} is overloaded.*kvcli top")

    def test_callers_learn_that_they_may_retry(self):
        self.assertEqual(exit_code_of(self.error), EXIT_UNAVAILABLE)
        response = of_error(self.error)
        self.assertEqual(response.status, 500)
        self.assertIn((b"X-Kvtwist-Outcome", b"not-done"), response.headers)
        self.assertIn(b"kvcli top", response.body)
