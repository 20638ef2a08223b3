#!/usr/bin/env bash
# Prints the licences and notices of all code that is linked into a released binary, and fails if a
# module has no licence file. Run it from the repository's root.
set -euo pipefail
export LC_ALL=C CGO_ENABLED=0
shopt -s nullglob nocaseglob
go=${GO:-go}

# A package can have notices of its own, so every directory up to the module's root is searched.
directories=$(
  for target in {linux,darwin}/{amd64,arm64}; do
    GOOS=${target%/*} GOARCH=${target#*/} "$go" list -deps \
      -f '{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}}|{{.Dir}}|{{$.Dir}}{{end}}{{end}}' ./cmd/kagami || exit
  done | sort -u | while IFS='|' read -r module root dir; do
    while [[ $dir == "$root"* ]]; do
      echo "$module|$root|$dir"
      dir=${dir%/*}
    done
  done | sort -u
)
goroot=$("$go" env GOROOT)

echo "The kagami binary contains the following third-party software. The source code of each Go module"
echo "is available under its path and version, for example with \"go mod download\"."
while IFS='|' read -r module root dir; do
  licensed=
  for file in "$dir"/*{licen[cs]e,copying,copyright,notice,patents}*; do
    [[ -f $file && $file != *.go && $file != *.sh ]] || continue
    printf '\n======== %s: %s\n\n' "$module" "${file#"$root"/}"
    cat "$file"
    [[ ${file##*/} == *[Nn][Oo][Tt][Ii][Cc][Ee]* || ${file##*/} == PATENTS* ]] || licensed=1
  done
  if [[ $dir == "$root" && -z $licensed ]]; then
    echo "$module has no licence file in $dir" >&2
    exit 1
  fi
done <<< "$("$go" env GOVERSION)|$goroot|$goroot
$directories"
