"""Lets a test strike at a chosen event, instead of after a delay."""

import threading


class Trap:
    """Calls `action` once, at the `count`th occurrence of an event."""

    def __init__(self, event=None, action=None, count=1):
        self.event, self.action, self.left = event, action, count
        # Concurrent requests wait here during the action, so that their client can't get ahead of it.
        self.mutex = threading.Lock()

    def on_event(self, event):
        with self.mutex:
            if event == self.event:
                self.left -= 1
                if self.left == 0:
                    self.action()

    def has_sprung(self):
        with self.mutex:
            return self.left <= 0
