"""Creates the outbox."""

from django.db import migrations, models


class Migration(migrations.Migration):  # type: ignore[misc]
    """It only adds a table, so it can run beside processes that do not know the table."""

    initial = True
    operations = (
        migrations.CreateModel(
            name="PendingTask",
            fields=[
                ("id", models.CharField(max_length=30, primary_key=True, serialize=False)),
                ("queue", models.TextField()),
                ("value", models.TextField()),
                ("due_seconds", models.FloatField(null=True)),
                ("is_once", models.BooleanField()),
            ],
            options={"default_permissions": ()},
        ),
    )
