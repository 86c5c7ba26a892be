"""The common error type of the SDK clients."""


class SdkError(Exception):
    """An error with the server's error code."""

    def __init__(self, code, message):
        super().__init__(f"{code}: {message}")
        self.code = code
