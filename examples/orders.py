"""A shop that takes orders, and a worker that mails their receipts.

    flask --app examples/orders.py run
    python examples/orders.py               # the worker: start as many as you like
    curl -X PUT localhost:5000/orders/7 --json '{"email": "alice@example.com"}'

An order and its job are stored together, so neither is ever missing. While the mail server is down,
the job is tried again for over an hour. After that, ``kvcli queue show receipts`` has its error.
"""

import json
import logging
import os
import smtplib
from email.message import EmailMessage

from flask import Flask, abort, request

from kvtwist.blocking import Client, Condition, Increment, Put
from kvtwist.errors import ConditionsFailed, OutcomeUnknown, Unavailable

app = Flask(__name__)
kv = Client(os.environ.get("KVTWIST_PEERS", ":8001,:8002,:8003"))
receipts = kv.queue("receipts")


@app.errorhandler(Unavailable)
@app.errorhandler(OutcomeUnknown)
def outage(error):
    return "please try again\n", 503


@app.put("/orders/<int(max=999999999):number>")
def place(number):
    """A browser may repeat this: there is one order, and one receipt."""
    key, email = f"order:{number}", isinstance(request.json, dict) and request.json.get("email")
    if not isinstance(email, str) or len(email) > 254 or not email.isprintable():
        abort(400, "an email is needed")
    order = json.dumps({"email": email, "is_mailed": False})
    try:
        receipts.put(key, Put(key, order), id=key, when=[Condition(key, 0)])
    except ConditionsFailed:
        abort(409, "this order is complete")
    return show(number), 202


@app.get("/orders/<int(max=999999999):number>")
def show(number):
    return kv.get_json(f"order:{number}") or abort(404)


def send_receipt(job):
    order, message = kv.get_json(job.value), EmailMessage()
    message["From"], message["To"] = "shop@example.com", order["email"]
    message["Subject"] = f"Your receipt for {job.id}"
    # A crash right after the mail sends it again. Mail programs show one message for one id.
    message["Message-ID"] = f"<{job.id.replace(':', '-')}@example.com>"
    with smtplib.SMTP(os.environ.get("SMTP_SERVER", "localhost:25"), timeout=20) as server:
        server.send_message(message)
    job.done(Put(job.value, json.dumps(order | {"is_mailed": True})), Increment("receipts-sent"))


if __name__ == "__main__":
    logging.basicConfig()
    receipts.work(send_receipt, concurrency=8, timeout_seconds=60)  # until SIGTERM or Ctrl-C
