"""Programs that use all recipes, while they and the nodes are killed, frozen and cut off.

All but `simulation`, `simulator` and `mutants` also serves `tests.chaos.recipes`.
"""
