"""Tests of the timeline: `kvtwist.core.timeline`."""
