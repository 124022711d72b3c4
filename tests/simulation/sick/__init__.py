"""Three simulated nodes under steady calls, of which one half works, or none.

``sicknesses.py`` has the rows of the matrix, ``cell.py`` runs one, and ``checks.py`` has the rules.
"""
