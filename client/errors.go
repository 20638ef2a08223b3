package client

import (
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire"
)

// ErrNoMirroring means that the cluster lacks the mirror APIs, as Apache Kafka does.
var ErrNoMirroring = errors.New("the cluster does not support Cluster Mirroring (KIP-1279)")

var errNoBrokers = errors.New("the cluster lists no brokers; retry when it has started")

// ExplainUnsupported replaces kgo's "broker is too old" error for a mirror API with one that wraps
// [ErrNoMirroring]. It returns other errors unchanged. The methods of [Client] already apply it.
func ExplainUnsupported(req kmsg.Request, err error) error {
	name := wire.KeyName(req.Key())
	switch {
	// Match the error by its text, because kgo does not export it.
	case name == "" || err == nil || !strings.Contains(err.Error(), "broker is too old"):
		return err
	case req.Key() >= wire.KeyReadMetadataLog:
		return fmt.Errorf("%w, or is not a Kagami version that has %s: "+
			"connect to the Kagami cluster that holds the copy", ErrNoMirroring, name)
	default:
		return fmt.Errorf("%w: connect to the Kagami cluster that holds the copy, not to the source", ErrNoMirroring)
	}
}
