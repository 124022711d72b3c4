"""What the app ``kvtwist.django`` adds to ``manage.py``."""
