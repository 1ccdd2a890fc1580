"""User and role administration, logins and passwords."""
