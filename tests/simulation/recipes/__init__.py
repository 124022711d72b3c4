"""Programs that use all recipes, while they and the nodes are killed, frozen and cut off.

`program`, `scenario` and `invariants` also serve `tests.chaos.recipes`, which has real processes.
"""
