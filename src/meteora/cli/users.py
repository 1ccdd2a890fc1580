"""The user and role commands, named as in etcdctl. Passwords are never passed on the command line."""

import os
from pathlib import Path
from typing import TYPE_CHECKING

import click

from meteora.cli.connection import with_anonymous_client, with_client
from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.output import with_output_format, write_line, write_result
from meteora.cli.parameters import TEXT, Location
from meteora.cli.passwords import new_password

if TYPE_CHECKING:
    from meteora.client import Client, Permission

_ACCESS = click.Choice(["read", "write", "readwrite"])

_NEW_PASSWORD = click.option(
    "--new-password-file",
    metavar="FILE",
    type=Location(path_type=Path, dir_okay=False, allow_dash=True),
    help="Read the new password from the first line of FILE instead of prompting; - is stdin.",
)
_PREFIX = click.option("--prefix", is_flag=True, help="Apply to all keys that begin with KEY.")
_FROM_KEY = click.option("--from-key", is_flag=True, help="Apply to all keys greater than or equal to KEY.")


@click.group()
def auth() -> None:
    """Enable or disable authentication."""


@auth.command(epilog=examples("meteora auth enable"))
@with_client
def enable(client: "Client") -> int:
    """Enable authentication.

    The root user must have the root role, and a password unless the nodes use --cert-users.
    """
    client.enable_users()
    write_line("Auth is enabled. Clients must now log in, for example: meteora user list --user root")
    return SUCCESS


@auth.command(epilog=examples("meteora auth disable --user root"))
@with_client
def disable(client: "Client") -> int:
    """Disable authentication, giving every client full access. Users and roles are kept."""
    client.disable_users()
    write_line("OK")
    return SUCCESS


@auth.command("status", epilog=examples("meteora auth status"))
@with_output_format
@with_anonymous_client
def auth_status(client: "Client") -> int:
    """Show whether authentication is enabled."""
    status = client.users_status()
    state = "enabled" if status.enabled else "disabled"
    write_result(f"{state}, revision {status.revision}", enabled=status.enabled, revision=status.revision)
    return SUCCESS


@click.group()
def user() -> None:
    """Manage users."""


@user.command("add", epilog=examples("meteora user add alice", "meteora user add alice --new-password-file FILE"))
@click.argument("name", type=TEXT)
@_NEW_PASSWORD
@click.option("--no-password", is_flag=True, help="Create the user without a password, which disables password login.")
@with_client
def user_add(client: "Client", name: str, new_password_file: Path | None, no_password: bool) -> int:
    """Add user NAME."""
    client.add_user(name, "" if no_password else new_password(name, new_password_file))
    write_line("OK")
    return SUCCESS


@user.command("delete", epilog=examples("meteora user delete alice"))
@click.argument("name", type=TEXT)
@with_client
def user_delete(client: "Client", name: str) -> int:
    """Delete user NAME and invalidate its tokens."""
    client.delete_user(name)
    write_line("OK")
    return SUCCESS


@user.command("list", epilog=examples("meteora user list"))
@with_output_format
@with_client
def user_list(client: "Client") -> int:
    """Print the names of all users."""
    for name in client.users():
        write_result(name, user=name)
    return SUCCESS


@user.command("get", epilog=examples("meteora user get alice"))
@click.argument("name", type=TEXT)
@with_output_format
@with_client
def user_get(client: "Client", name: str) -> int:
    """Print the roles of user NAME."""
    for role_name in client.roles_of(name):
        write_result(role_name, role=role_name)
    return SUCCESS


@user.command("passwd", epilog=examples("meteora user passwd alice"))
@click.argument("name", type=TEXT)
@_NEW_PASSWORD
@with_client
def user_passwd(client: "Client", name: str, new_password_file: Path | None) -> int:
    """Change the password of user NAME and invalidate its tokens."""
    client.change_password(name, new_password(name, new_password_file))
    write_line("OK")
    return SUCCESS


@user.command("grant-role", epilog=examples("meteora user grant-role alice reader"))
@click.argument("name", type=TEXT)
@click.argument("role_name", metavar="ROLE", type=TEXT)
@with_client
def user_grant_role(client: "Client", name: str, role_name: str) -> int:
    """Grant ROLE to user NAME."""
    client.grant_role(name, role_name)
    write_line("OK")
    return SUCCESS


@user.command("revoke-role", epilog=examples("meteora user revoke-role alice reader"))
@click.argument("name", type=TEXT)
@click.argument("role_name", metavar="ROLE", type=TEXT)
@with_client
def user_revoke_role(client: "Client", name: str, role_name: str) -> int:
    """Revoke ROLE from user NAME."""
    client.revoke_role(name, role_name)
    write_line("OK")
    return SUCCESS


@click.group()
def role() -> None:
    """Manage roles."""


@role.command("add", epilog=examples("meteora role add reader"))
@click.argument("name", type=TEXT)
@with_client
def role_add(client: "Client", name: str) -> int:
    """Add role NAME with no permissions."""
    client.add_role(name)
    write_line("OK")
    return SUCCESS


@role.command("delete", epilog=examples("meteora role delete reader"))
@click.argument("name", type=TEXT)
@with_client
def role_delete(client: "Client", name: str) -> int:
    """Delete role NAME and revoke it from all users."""
    client.delete_role(name)
    write_line("OK")
    return SUCCESS


@role.command("list", epilog=examples("meteora role list"))
@with_output_format
@with_client
def role_list(client: "Client") -> int:
    """Print the names of all roles."""
    for name in client.roles():
        write_result(name, role=name)
    return SUCCESS


@role.command("get", epilog=examples("meteora role get reader"))
@click.argument("name", type=TEXT)
@with_output_format
@with_client
def role_get(client: "Client", name: str) -> int:
    """Print the permissions of role NAME."""
    for permission in client.permissions_of(name):
        write_result(
            _format_permission(permission), access=permission.access, key=permission.key, range_end=permission.range_end
        )
    return SUCCESS


@role.command(
    "grant-permission",
    epilog=examples(
        "meteora role grant-permission reader read greeting",
        "meteora role grant-permission reader read --prefix users/",
        "meteora role grant-permission reader readwrite a b",
    ),
)
@click.argument("name", type=TEXT)
@click.argument("access", type=_ACCESS)
@click.argument("key")
@click.argument("range_end", default="")
@_PREFIX
@_FROM_KEY
@with_client
def role_grant_permission(
    client: "Client", name: str, access: str, key: str, *, range_end: str, prefix: bool, from_key: bool
) -> int:
    """Grant role NAME access to KEY, or to the range from KEY to RANGE_END (exclusive)."""
    from meteora.client import Permission  # noqa: PLC0415  slow import

    start, end = _range(key, range_end, prefix=prefix, from_key=from_key)
    client.grant_permission(name, Permission(access, start, end))  # type: ignore[arg-type]  # one of the choices
    write_line("OK")
    return SUCCESS


@role.command(
    "revoke-permission",
    epilog=examples(
        "meteora role revoke-permission reader greeting", "meteora role revoke-permission reader --prefix users/"
    ),
)
@click.argument("name", type=TEXT)
@click.argument("key")
@click.argument("range_end", default="")
@_PREFIX
@_FROM_KEY
@with_client
def role_revoke_permission(
    client: "Client", name: str, key: str, *, range_end: str, prefix: bool, from_key: bool
) -> int:
    """Revoke role NAME's permission for exactly this key or range."""
    client.revoke_permission(name, *_range(key, range_end, prefix=prefix, from_key=from_key))
    write_line("OK")
    return SUCCESS


def _range(key: str, range_end: str, *, prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    from meteora.client import end_of_prefix  # noqa: PLC0415  slow import

    if prefix + from_key + bool(range_end) > 1:
        raise click.UsageError("RANGE_END, --prefix and --from-key are mutually exclusive.")
    start = os.fsencode(key)
    if prefix:
        return start or b"\x00", end_of_prefix(start)
    return start, b"\x00" if from_key else os.fsencode(range_end)


def _format_permission(permission: "Permission") -> str:
    from meteora.client import end_of_prefix  # noqa: PLC0415  slow import

    key, end = permission.key, permission.range_end
    if not end:
        keys = _text(key)
    elif end == b"\x00":
        keys = f"from {_text(key)} on"
    elif end == end_of_prefix(key):
        keys = f"prefix {_text(key)}"
    else:
        keys = f"from {_text(key)} up to but excluding {_text(end)}"
    return f"{permission.access} {keys}"


def _text(key: bytes) -> str:
    try:
        return repr(key.decode())
    except UnicodeDecodeError:
        return repr(key)
