"""Django's settings. The service has no database and no logins: add those that you need."""

from __future__ import annotations

from shop.settings import HOSTS

ALLOWED_HOSTS = HOSTS
ROOT_URLCONF = "shop.web.views"
MIDDLEWARE = ["django.middleware.common.CommonMiddleware", "shop.web.errors.ErrorStatuses"]

# Without DEBUG, Django would only send its errors by mail.
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"], "level": "WARNING"},
}
