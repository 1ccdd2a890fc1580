"""Reason codes for rejected changes to users and roles, for APIs that have their own error messages."""

from enum import Enum, auto

from meteora.errors import ChangeRefused


class Obstacle(Enum):
    """Reasons why a change, or a login, is rejected."""

    DISABLED = auto()
    NO_ROOT_USER = auto()
    ROOT_LACKS_ROLE = auto()
    ROOT_IS_NEEDED = auto()
    ROLE_ROOT_IS_FIXED = auto()
    NO_USER = auto()
    USER_EXISTS = auto()
    NO_ROLE = auto()
    ROLE_EXISTS = auto()
    ROLE_IS_GRANTED = auto()
    ROLE_IS_NOT_GRANTED = auto()
    NO_PERMISSION = auto()
    TOO_MANY = auto()


class UsersChangeRefused(ChangeRefused):
    """A rejected login or change to users and roles, with its reason code."""

    def __init__(self, obstacle: Obstacle, message: str) -> None:
        super().__init__(message)
        self.obstacle = obstacle
