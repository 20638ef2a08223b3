package arch

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/scanner"
	"go/token"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite the fingerprints of nats-server's private declarations")

const natsFingerprints = "testdata/nats-server.txt"

// linkname matches a binding to nats-server. Its groups are the receiver's type, if any, and the name.
var linkname = regexp.MustCompile(
	`(?m)^//go:linkname \w+ github\.com/nats-io/nats-server/v2/server\.(?:\(?\*?(\w+)\)?\.)?(\w+)$`)

// natsInternals maps what to review to the private declarations of nats-server that it relies on.
var natsInternals = map[string]string{
	"cluster/bus/jetstream_leaders.go: a RaftNode must be a *raft, and an expired timeout must start an ordinary " +
		"election": "raft.runAsFollower",
	`Errorf in cluster/bus/server_log.go: each of these must log a "critical write error"`: "raft.error " +
		"raft.setWriteErrLocked stream.setWriteErrLocked fileStore.setWriteErr jetStream.setMetaWriteErrLocked",
	"the paths in cluster/bus/guard/files.go": "defaultStoreDirName defaultMetaGroupName streamsDir msgDir blkScan " +
		"streamStreamStateFile " +
		"snapshotsDir snapFileT termVoteFile peerStateFile",
	"readStoreMeta in cluster/bus/guard/files.go": "fileStore.writeStreamMeta jetStream.createRaftGroup",
	"forEachBlock and parseRecord in cluster/bus/guard/files.go": "msgHdrSize checksumSize hbit ebit tbit " +
		"fileStore.hashKeyForBlock " +
		"msgBlock.writeMsgRecordLocked msgBlock.msgFromBufEx",
	"readSnapshot in cluster/bus/guard/files.go, and verifyLog in repair.go": "raft.encodeSnapshot " +
		"raft.loadLastSnapshot stream.stateSnapshotLocked",
	"purgedBelow in cluster/bus/guard/files.go": "appendEntry.encode appendEntryBaseLen " +
		"idLen EntryNormal purgeStreamOp streamPurge encodeStreamPurge",
	"the vote and peer files that cluster/bus/guard/repair.go writes": "raft.readTermVote raft.writeTermVote " +
		"encodePeerState decodePeerState",
	"cluster/membership/admission_rules.go: a quorum must be a majority, and a server with an empty log must " +
		"complete an election in a group of two": "raft.runAsCandidate raft.processVoteRequest raft.recalcQuorum",
	"OpenProbeServer in cluster/bus/server.go: its peers must count it as a JetStream server": "Server.trackedJetStreamServers",
}

// Kagami reads nats-server's files and sets its private variables, and no API promises that either stays
// the same. This test compares the code behind both with the version that was last reviewed.
func TestNATSServerInternalsAreUnchanged(t *testing.T) {
	t.Parallel()
	code := natsDeclarations(t)
	review := linkedDeclarations(t, code)
	for what, names := range natsInternals {
		for name := range strings.FieldsSeq(names) {
			review[name] = what
			require.NotNil(t, code[name], "nats-server no longer declares %s. Review %s. Then correct natsInternals.",
				name, what)
		}
	}
	var lines []string
	for _, name := range slices.Sorted(maps.Keys(review)) {
		lines = append(lines, fmt.Sprintf("%s %.8x", name, sha256.Sum256([]byte(strings.Join(code[name], " ")))))
	}
	if *update {
		require.NoError(t, os.WriteFile(natsFingerprints, []byte(strings.Join(lines, "\n")+"\n"), 0o600))
	}
	content, err := os.ReadFile(natsFingerprints)
	require.NoError(t, err)
	reviewed := strings.Split(strings.TrimSpace(string(content)), "\n")
	reported := map[string]bool{}
	for _, line := range slices.Concat(lines, reviewed) {
		name, _, _ := strings.Cut(line, " ")
		if (slices.Contains(lines, line) && slices.Contains(reviewed, line)) || reported[name] {
			continue
		}
		reported[name] = true
		if review[name] == "" {
			review[name] = "the go:linkname bindings, one of which it no longer uses"
		}
		t.Errorf("nats-server has changed %s. Review %s. Then run: go test ./test/arch -update", name, review[name])
	}
}

// linkedDeclarations returns what to review for each declaration that the repository binds with go:linkname, because
// the linker checks neither its type nor its meaning. A variable also brings in its default and its users.
func linkedDeclarations(t *testing.T, code map[string][]string) map[string]string {
	t.Helper()
	review := map[string]string{}
	for file, source := range readFiles(t, ".go") {
		directives := strings.Count(source, "\n//go:linkname ")
		if directives == 0 {
			continue
		}
		bindings := linkname.FindAllStringSubmatch(source, -1)
		require.Len(t, bindings, directives, "%s binds a declaration that this test has no fingerprint for", file)
		for _, binding := range bindings {
			linked := strings.TrimPrefix(binding[1]+"."+binding[2], ".")
			what := fmt.Sprintf("%s: %s must keep its type, its default and its meaning", file, linked)
			require.NotNil(t, code[linked], "nats-server no longer declares %s. Review %s.", linked, what)
			review[linked] = what
			if code[linked][0] == "func" {
				continue
			}
			for name, tokens := range code {
				if slices.Contains(tokens, linked) || slices.Contains(code[linked], name) {
					review[name] = what
				}
			}
		}
	}
	return review
}

// natsDeclarations returns the tokens of each top-level declaration of nats-server, without comments.
// A method is named Type.method.
func natsDeclarations(t *testing.T) map[string][]string {
	t.Helper()
	listed, err := exec.CommandContext(t.Context(), "go", "list",
		"-f", `{{.Dir}}{{range .GoFiles}}{{"\n"}}{{.}}{{end}}`, "github.com/nats-io/nats-server/v2/server").Output()
	require.NoError(t, err)
	files := strings.Split(strings.TrimSpace(string(listed)), "\n")
	code := map[string][]string{}
	for _, name := range files[1:] {
		source, err := os.ReadFile(filepath.Join(files[0], name))
		require.NoError(t, err)
		file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.SkipObjectResolution)
		require.NoError(t, err)
		tokens := func(from, to token.Pos) []string { return tokenize(source[from-file.FileStart : to-file.FileStart]) }
		for _, decl := range file.Decls {
			switch d := decl.(type) {
			case *ast.FuncDecl:
				name := d.Name.Name
				if d.Recv != nil {
					receiver := d.Recv.List[0].Type
					name = strings.TrimPrefix(strings.Join(tokens(receiver.Pos(), receiver.End()), ""), "*") + "." +
						name
				}
				code[name] = tokens(d.Pos(), d.End())
			case *ast.GenDecl:
				for _, spec := range d.Specs {
					switch s := spec.(type) {
					case *ast.TypeSpec:
						code[s.Name.Name] = tokens(s.Pos(), s.End())
					case *ast.ValueSpec:
						own := tokens(s.Pos(), s.End())
						if (len(s.Values) == 0 && d.Tok == token.CONST) || slices.Contains(own, "iota") {
							own = tokens(d.Pos(), s.End()) // the value depends on the constants before it
						}
						code[s.Names[0].Name] = own
					}
				}
			}
		}
	}
	return code
}

func tokenize(source []byte) (tokens []string) {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(source)), source, nil, 0)
	for {
		switch _, tok, literal := s.Scan(); {
		case tok == token.EOF:
			return tokens
		case tok.IsLiteral():
			tokens = append(tokens, literal)
		case tok != token.SEMICOLON:
			tokens = append(tokens, tok.String())
		}
	}
}
