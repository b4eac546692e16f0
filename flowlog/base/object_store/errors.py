"""Recognizes the permanent errors of S3 and of file systems, and gives each a hint.

All others are retried.

The codes are from "Error responses" in the Amazon S3 API Reference, and from errno(3). Retried are,
among others: `SlowDown`, `RequestTimeout`, `ExpiredToken`, `RequestTimeTooSkewed`, `OperationAborted`,
a full disk, and a stale NFS handle. No error of a store is the fault of one row.
"""

from __future__ import annotations

import errno
from typing import Final

_CREDENTIALS: Final = "check the credentials"
_REGION: Final = "give the bucket's region and endpoint"
_ACCOUNT: Final = "ask the owner of the account"
_REQUEST: Final = "check the endpoint, and the bucket's settings"
_KEY: Final = "check the bucket's encryption key"
_RIGHTS: Final = "let this user read and write the folder"

S3_HINTS: Final = {
    "AccessDenied": "allow s3:ListBucket, s3:GetObject, s3:PutObject and s3:DeleteObject",
    "AccountProblem": _ACCOUNT,
    "AllAccessDisabled": _ACCOUNT,
    "AuthorizationHeaderMalformed": _REGION,
    "EntityTooLarge": "write smaller files",
    "IllegalLocationConstraintException": _REGION,
    "IncorrectEndpoint": _REGION,
    "InvalidAccessKeyId": _CREDENTIALS,
    "InvalidArgument": _REQUEST,
    "InvalidBucketName": "a bucket's name has 3 to 63 lowercase letters, digits, dots and hyphens",
    "InvalidEncryptionAlgorithmError": _KEY,
    "InvalidObjectState": "restore the object from its archive storage class",
    "InvalidPayer": _ACCOUNT,
    "InvalidRequest": _REQUEST,
    "InvalidSecurity": _CREDENTIALS,
    "InvalidToken": _CREDENTIALS,
    "InvalidURI": "check the path",
    "KMS.AccessDeniedException": _KEY,
    "KMS.DisabledException": _KEY,
    "KMS.InvalidKeyUsageException": _KEY,
    "KMS.KMSInvalidStateException": _KEY,
    "KMS.NotFoundException": _KEY,
    "KeyTooLongError": "use a shorter prefix",
    "MethodNotAllowed": _REQUEST,
    "NoSuchBucket": "check the name, or create the bucket",
    "NotImplemented": "the server must support If-None-Match and If-Match",
    "NotSignedUp": _ACCOUNT,
    "PermanentRedirect": _REGION,
    "SignatureDoesNotMatch": _CREDENTIALS,
}

FILE_HINTS: Final[dict[int | None, str]] = {
    errno.EACCES: _RIGHTS,
    errno.EFBIG: "write smaller files",
    errno.EILSEQ: "use a name that the file system allows",
    errno.EISDIR: "move that folder away",
    errno.ELOOP: "repair the symbolic links in the path",
    errno.ENAMETOOLONG: "use a shorter path",
    errno.ENOTDIR: "a part of the path is a file; use another path",
    errno.EPERM: _RIGHTS,
    errno.EROFS: "mount the file system for writing",
    errno.EXDEV: "keep the whole folder on one file system",
}
