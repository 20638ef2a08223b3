#!/bin/sh
# The service is neither started nor restarted, because the operator must choose the order of the nodes.
set -e
[ -d /var/lib/kagami ] || install -d -o kagami -g kagami -m 0750 /var/lib/kagami
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
fi
