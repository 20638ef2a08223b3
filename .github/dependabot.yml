# The modules under test/clients are left out, because their versions are what the client reference reports on.
version: 2
updates:
  - package-ecosystem: gomod
    directory: /
    schedule:
      interval: weekly
    groups:
      libraries:
        patterns: ["*"]
        # It gets a pull request of its own. See "Upgrade nats-server" in CONTRIBUTING.md.
        exclude-patterns: ["github.com/nats-io/nats-server/*"]
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
