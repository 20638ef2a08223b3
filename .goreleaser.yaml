# `make release` runs GoReleaser with this file. It writes to dist/ and publishes nothing.
version: 2
project_name: kagami

before:
  hooks:
    - make release-files

snapshot:
  version_template: "{{ incpatch .Version }}-dev.{{ .CommitTimestamp }}.g{{ .ShortCommit }}"

builds:
  - main: ./cmd/kagami
    env: [CGO_ENABLED=0]
    goos: [linux, darwin]
    goarch: [amd64, arm64]
    flags: [-trimpath]
    ldflags: ["-X kagami/node.version=v{{ .Version }}"]
    mod_timestamp: "{{ .CommitTimestamp }}"

archives:
  - wrap_in_directory: true
    files:
      - README.md
      - CHANGELOG.md
      - docs
      - {src: bin/release/THIRD-PARTY-NOTICES.txt, dst: ., strip_parent: true}
      - deploy/prometheus/alerts.yml
      - deploy/grafana/kagami.json
      - {src: bin/release/links/*, dst: ., strip_parent: true}
      - {src: bin/release/man/*, dst: man, strip_parent: true}
      - {src: bin/release/completions/*, dst: completions, strip_parent: true}

nfpms:
  - formats: [deb, rpm]
    file_name_template: "{{ .ConventionalFileName }}"
    maintainer: Kagami maintainers
    section: net
    description: |-
      Kafka-compatible cluster that mirrors topics with identical offsets
      Kagami implements Kafka Cluster Mirroring (KIP-1279) for disaster recovery
      and migration.
    contents:
      - {src: bin/release/links, dst: /usr/bin, type: tree}
      - {src: deploy/packaging/kagami.service, dst: /usr/lib/systemd/system/kagami.service}
      - {src: deploy/packaging/node.properties, dst: /etc/kagami/node.properties, type: config|noreplace, file_info: {mode: 0640, group: kagami}}
      - {src: bin/release/man/*, dst: /usr/share/man/man1/}
      - {src: bin/release/completions/kagami.bash, dst: /usr/share/bash-completion/completions/kagami}
      - {src: bin/release/completions/kagami.fish, dst: /usr/share/fish/vendor_completions.d/kagami.fish}
      - {src: bin/release/completions/kagami.zsh, dst: /usr/share/zsh/vendor-completions/_kagami, packager: deb}
      - {src: bin/release/completions/kagami.zsh, dst: /usr/share/zsh/site-functions/_kagami, packager: rpm}
      - {src: deploy/prometheus/alerts.yml, dst: /usr/share/kagami/alerts.yml}
      - {src: deploy/grafana/kagami.json, dst: /usr/share/kagami/grafana-dashboard.json}
      - {src: CHANGELOG.md, dst: /usr/share/doc/kagami/CHANGELOG.md}
      - {src: bin/release/THIRD-PARTY-NOTICES.txt, dst: /usr/share/doc/kagami/THIRD-PARTY-NOTICES.txt}
      - {src: docs, dst: /usr/share/doc/kagami/docs, type: tree}
    scripts:
      preinstall: deploy/packaging/preinstall.sh
      postinstall: deploy/packaging/postinstall.sh
      preremove: deploy/packaging/preremove.sh
    overrides:
      deb: {dependencies: [passwd], recommends: [ca-certificates]}
      rpm: {dependencies: [/usr/sbin/useradd]}

checksum:
  name_template: checksums.txt

changelog:
  disable: true

release:
  disable: true
