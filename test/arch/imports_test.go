package arch

import (
	"path"
	"slices"
	"strings"
	"testing"
)

// foundation lists the packages that any package may import.
const foundation = "fsm/cycle fsm/protection messages internal/clock internal/config internal/escape " +
	"internal/invariant internal/network internal/parallel internal/plural internal/roles internal/security " +
	"internal/suggest internal/timefmt internal/wakeup"

// mayImport lists what each package may import besides its parent packages and those in the
// foundation constant. A path includes its subpackages. A package without an entry uses the entry
// of its nearest parent.
var mayImport = map[string]string{
	"messages":    "",
	"internal":    "",
	"docs":        "",
	"fsm":         "",
	"fsm/catchup": "cluster/journal",
	"fsm/rewind":  "fsm/cut",
	"fsm/source":  "persistence/metadata",
	"fsm/feed":    "fsm persistence/metadata",
	"admin":       "actors/cleaner actors/txn broker fetch persistence",
	"client":      "",
	"fetch":       "fetch/auth",
	"persistence": "persistence/compact",
	"broker":      "broker persistence",

	"fsm/oldsource":       "fsm/plan persistence/metadata",
	"internal/mirrorfile": "fsm/plan",
	"fsm/cycle/locate":    "persistence/metadata",

	"client/failover": "fetch",
	"broker/listener": "broker fetch/kraft persistence/metadata",

	"cluster":                "",
	"cluster/bus":            "cluster/bus/guard",
	"cluster/checkpoint":     "cluster/journal persistence",
	"cluster/custody":        "cluster/bus cluster/disk persistence",
	"cluster/journal/stream": "cluster/bus",
	"cluster/journal/shard":  "cluster/bus cluster/journal/stream cluster/racks",
	"cluster/membership":     "cluster/bus cluster/disk cluster/journal persistence",
	"cluster/health": "cluster/bus cluster/disk cluster/journal cluster/membership cluster/replica " +
		"persistence/metadata",
	"cluster/upkeep": "cluster/disk cluster/health cluster/journal cluster/membership cluster/replica " +
		"persistence/metadata",
	"cluster/peer":      "cluster/bus",
	"cluster/rebuild":   "cluster/checkpoint cluster/journal cluster/membership cluster/replica persistence",
	"cluster/reconcile": "persistence/metadata",
	"cluster/replica": "cluster/checkpoint cluster/disk cluster/journal cluster/peer cluster/reconcile " +
		"fsm/catchup persistence",

	"actors":           "actors/lifecycle cluster fetch fsm persistence",
	"actors/mirror":    "actors/fetcher actors/mirror cluster/bus fetch fsm persistence/metadata",
	"actors/partition": "actors/coordinator cluster/health cluster/replica fetch fsm persistence",
	"actors/consistency": "actors/coordinator actors/mirror actors/partition cluster/bus fetch fsm " +
		"persistence/metadata",
	"actors/rewind": "actors/consistency actors/coordinator actors/mirror actors/partition cluster/bus " +
		"cluster/disk fsm persistence/metadata",
	"actors/placement":     "actors/controller cluster persistence/metadata",
	"actors/guest":         "actors/controller cluster fetch fsm/logstart fsm/plan persistence",
	"actors/target":        "actors/controller actors/guest cluster fetch fsm persistence",
	"actors/mirrorservice": "actors cluster fetch fsm persistence",

	"actors/mirror/access":    "actors/mirror/syncrun fetch persistence/metadata",
	"actors/mirror/groupsync": "actors/mirror/syncrun cluster/bus fetch fsm/source persistence/metadata",
	"actors/mirror/inspect":   "actors/mirror/syncrun fetch fsm/source",
	"actors/mirror/syncrun":   "fetch persistence/metadata",

	"admin/query":   "actors admin/views cluster persistence",
	"admin/sampler": "actors admin/views broker cluster fetch/kraft persistence",
	"admin/views":   "admin/history cluster/bus persistence/metadata",
	"admin/history": "actors/coordinator admin/history fsm persistence",
	"node":          "actors admin broker cluster fetch internal/mirrorfile internal/process persistence",
	"cmd": "actors/mirrorservice/initial actors/target/promote admin/history client cluster/racks " +
		"cluster/rebuild cmd/cli cmd/internal fetch fsm/logstart fsm/plan internal node persistence",

	"cmd/kagami":               "admin/manual cmd/cli docs",
	"cmd/internal/mirrormaker": "internal/mirrorfile",
}

// libraryUsers lists the only packages that may import each third-party library.
var libraryUsers = map[string]string{
	"github.com/looplab/fsm":                  "fsm",
	"github.com/asynkron/protoactor-go":       "",
	"github.com/asynkron/protoactor-go/actor": "actors",
	"github.com/nats-io":                      "cluster/bus cluster/journal/stream cluster/membership",
	"github.com/twmb/franz-go":                "fetch client cmd",
	"github.com/twmb/franz-go/pkg/kmsg":       "messages fetch persistence broker client cmd",
	"github.com/twmb/franz-go/pkg/kerr":       "messages fetch persistence broker client cmd",
	"github.com/twmb/franz-go/pkg/kbin":       "messages fetch persistence broker",
	"github.com/twmb/franz-go/pkg/kfake":      "",
	"github.com/prometheus":                   "admin",
	"github.com/yuin/goldmark":                "admin/manual",
	"github.com/spf13":                        "cmd",
	"github.com/magiconair/properties":        "cmd client node internal/mirrorfile",
	"github.com/xdg-go/scram":                 "broker/sasl",
	"github.com/go-jose/go-jose":              "broker/sasl",
	"golang.org/x/oauth2":                     "fetch/auth",
	"github.com/aws":                          "fetch/auth",
	"github.com/jcmturner":                    "fetch/auth",
	"github.com/pavlo-v-chernykh":             "internal/security",
	"github.com/youmark/pkcs8":                "internal/security",
	"software.sslmate.com/src/go-pkcs12":      "internal/security",
	"github.com/klauspost/compress":           "messages persistence broker cmd",
	"github.com/pierrec/lz4":                  "messages persistence broker cmd",
	"C":                                       "",
}

// within reports whether pkg is at or below one of the space-separated paths.
func within(pkg, paths string) bool {
	return slices.ContainsFunc(strings.Fields(paths), func(p string) bool { return strings.HasPrefix(pkg+"/", p+"/") })
}

// nearest returns the entry of pkg or of its nearest parent.
func nearest(rules map[string]string, pkg string) (string, bool) {
	for ; pkg != "."; pkg = path.Dir(pkg) {
		if rule, ok := rules[pkg]; ok {
			return rule, true
		}
	}
	return "", false
}

func isTestSupport(pkg string) bool {
	return within(pkg, "test persistence/faultfs") || strings.HasSuffix(pkg, "test")
}

func TestImportDirection(t *testing.T) {
	for _, p := range packages(t) {
		from := p.path()
		if isTestSupport(from) {
			continue
		}
		allowed, ok := nearest(mayImport, from)
		if !ok {
			t.Errorf("%s has no entry in mayImport", from)
		}
		for _, imp := range p.Imports {
			to, ours := strings.CutPrefix(imp, module)
			users, restricted := nearest(libraryUsers, imp)
			switch {
			case ours && isTestSupport(to):
				t.Errorf("%s imports the test support package %s", from, to)
			case ours && !within(to, foundation+" "+allowed) && !within(from, to):
				t.Errorf("%s may not import %s", from, to)
			case restricted && !within(from, users):
				t.Errorf("%s imports %s, which only [%s] may use", from, imp, users)
			}
		}
	}
}

// networkClients lists the packages that open connections. It leaves out the standard library, because net also
// parses addresses, and the logger of persistence/metadata imports net/http.
const networkClients = "kagami/fetch kagami/client kagami/cluster/bus kagami/cluster/peer kagami/internal/network " +
	"github.com/twmb/franz-go/pkg/kgo github.com/nats-io"

func TestStateMachinesDependOnNoNetworkClient(t *testing.T) {
	for _, p := range packages(t) {
		if !within(p.path(), "fsm") {
			continue
		}
		for _, dependency := range p.Deps {
			if within(dependency, networkClients) {
				t.Errorf("%s depends on the network client %s; move the types that it needs to messages",
					p.path(), dependency)
			}
		}
	}
}
