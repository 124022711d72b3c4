import sys

from tests.simulation.sick.matrix import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
