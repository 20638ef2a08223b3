package mirror

import (
	"context"

	"kagami/fetch"
	"kagami/fsm/plan"
	"kagami/fsm/protection"
	"kagami/messages"
)

// findKind asks the source how topics return to it, unless that is known. A source without a way back is asked again,
// because an upgrade can give it one.
func (r refresher) findKind(ctx context.Context, brokers []fetch.Broker) (known protection.SourceKind) {
	if r.previous != nil {
		known = r.previous.kind
	}
	if known != "" && known != protection.SourceOneWay {
		return known
	}
	ctx, cancel := context.WithTimeoutCause(ctx, reverseLookupTimeout, messages.ErrTimedOut)
	defer cancel()
	for _, b := range brokers {
		software, err := r.source.Software(ctx, b)
		isOutdated := software.MetadataVersion > 0 && !(&plan.Cluster{Version: software.MetadataVersion}).IsSupported()
		switch {
		case err != nil:
		case software.Mirrors:
			return protection.SourceKagami
		case software.ZooKeeper, isOutdated:
			return protection.SourceOneWay
		default:
			return protection.SourceKafka
		}
	}
	return known
}
