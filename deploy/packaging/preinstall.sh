#!/bin/sh
set -e
getent group kagami >/dev/null || groupadd --system kagami
getent passwd kagami >/dev/null ||
  useradd --system --gid kagami --home-dir /var/lib/kagami --no-create-home --shell /usr/sbin/nologin kagami
