package client

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/messages/wire"
)

// IsTransient reports whether a request that has failed with err may succeed later, as after a restart.
func IsTransient(err error) bool {
	if _, responded := errors.AsType[*wire.Error](err); responded {
		return kerr.IsRetriable(err) || errors.Is(err, kerr.UnknownServerError)
	}
	return !errors.Is(err, ErrNoMirroring)
}
