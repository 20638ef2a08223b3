#!/bin/sh
# On removal, dpkg passes "remove" and rpm passes 0. The data and the user are kept.
set -e
if [ -d /run/systemd/system ] && { [ "$1" = remove ] || [ "$1" = 0 ]; }; then
  systemctl disable --now kagami.service
fi
