version: "2"
run:
  # With synctests, the linter uses the packages that make test has compiled.
  build-tags: [integration, bench, soak, deploy, kubernetes, upgrade, synctests]
linters:
  default: none
  enable:
    - errcheck
    - errorlint
    - exhaustive
    - forbidigo
    - revive
    - staticcheck
    - govet
    - gosec
    - containedctx
    - contextcheck
    - fatcontext
    - gochecknoinits
    - makezero
    - nilerr
    - modernize
    - thelper
    - usetesting
    - unused
    - unconvert
    - misspell
    - nolintlint
  settings:
    exhaustive:
      default-signifies-exhaustive: false
    gosec:
      excludes: [G404, G115, G304, G301, G302, G306, G204, G103]
    nolintlint:
      require-explanation: true
      require-specific: true
    staticcheck:
      checks: ["all", "-ST1000", "-QF1001", "-QF1008"]
    revive:
      rules:
        - name: exported
        - name: package-comments
        - name: function-length
          arguments: [0, 100]
        - name: file-length-limit
          arguments: [{max: 1000, skipComments: false, skipBlankLines: false}]
        - name: unused-parameter
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.(Now|Sleep|After|AfterFunc|NewTimer|NewTicker|Tick|Since|Until)$
          msg: take a clock.Clock
        - pattern: ^rand\.(Int|Intn|Int31|Int31n|Int63|Int63n|IntN|Int64|Int64N|Float64|Perm|Shuffle|N)$
          msg: take a *rand.Rand
        - pattern: ^context\.Background$
          msg: context.Background belongs to cmd and tests
        - pattern: ^fmt\.Print(ln|f)?$
          msg: write to an io.Writer that was handed in
        - pattern: ^zap\.(L|S)$
          msg: take a *zap.Logger
        - pattern: ^b\.N$
          msg: use b.Loop
        - pattern: ^assert\.
          msg: use require or a plain if
  exclusions:
    generated: lax
    rules:
      - path: (_test\.go|^cmd/|^internal/clock/|^test/|/gen/)
        linters: [forbidigo]
      - path: (_test\.go|^test/)
        linters: [gosec, containedctx, contextcheck, errcheck, revive, exhaustive]
      # It opens only embedded files. The taint analysis reports it in some runs only, so a nolint
      # directive would be unused in the others.
      - path: admin/console\.go
        linters: [gosec]
      # As with t.Run, this function is a test and not a helper.
      - source: virtual\.Run\(
        linters: [thelper]
      # These functions only return a table of configs.
      - source: ^func \w+\(\) \[\]Def
        text: function-length
        linters: [revive]
      - path: messages/wire/
        text: function-length
        linters: [revive]
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
  uniq-by-line: false
