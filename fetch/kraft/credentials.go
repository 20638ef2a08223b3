package kraft

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"

	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
)

// These limits bound the memory that a source's SCRAM credentials can take.
const (
	credentialsMax          = 100_000
	credentialFieldBytesMax = 1024 // of a user name, salt or key
)

// CredentialReader reads the SCRAM credentials of a mirror's source from its metadata log, because the
// admin API hides them. That requires CLUSTER_ACTION. It remembers its position in Apache Kafka's log,
// so that only the first read loads a snapshot. It is not safe for concurrent use.
type CredentialReader struct {
	Clock clock.Clock
	log   *Metadata
}

// Read returns all current credentials. configs holds the mirror's decrypted configs. No error contains
// a credential.
func (r *CredentialReader) Read(
	ctx context.Context, source *fetch.Source, configs map[string]string,
) (fetch.Settings, error) {
	if credentials, err := readKagamiCredentials(ctx, source); !errors.Is(err, fetch.ErrUnsupported) {
		return credentials, err
	}
	cluster, err := source.Topics(ctx, []string{})
	if err != nil {
		return nil, err
	}
	controller, err := sourceController(ctx, source, cluster.Brokers, configs)
	if err != nil {
		return nil, err
	}
	defer controller.Close()
	if r.log == nil || *r.log.clusterID != cluster.ID {
		r.log = &Metadata{
			clock:     r.Clock,
			image:     credentialImage(),
			offset:    -1,
			timeout:   requestTimeout,
			clusterID: &cluster.ID,
		}
	}
	r.log.controller = controller
	before := r.log.next
	if err := r.log.CatchUp(ctx); err != nil {
		if r.log.next == before {
			r.log = nil // the log may have been replaced, so start over
		}
		return nil, fmt.Errorf("read the metadata log from the source's controllers: %w", err)
	}
	return maps.Clone(r.log.image.credentials), nil
}

func readKagamiCredentials(ctx context.Context, source *fetch.Source) (fetch.Settings, error) {
	req := wire.NewPtrReadMetadataLogRequest()
	req.Credentials = true
	resp, err := req.RequestWith(ctx, source)
	if err != nil {
		return nil, err
	}
	if err := codeError("ReadMetadataLog, which requires an authorizer and CLUSTER_ACTION", resp.ErrorCode,
		resp.ErrorMessage); err != nil {
		return nil, err
	}
	loaded := credentialImage()
	if len(resp.Batches) == 0 {
		return loaded.credentials, nil
	}
	_, first, _, err := batch.Next(resp.Batches)
	if err != nil {
		return nil, err
	}
	for r, err := range batch.Records(first) {
		if err == nil {
			loaded.via = messages.NewRoute(string(r.Key))
			err = loaded.apply(r.Value)
		}
		if err != nil {
			return nil, fmt.Errorf("read the source's credentials: %w", err)
		}
	}
	return loaded.credentials, nil
}

// sourceController returns a client with the mirror's configs, overridden by those with the prefix
// "controller.". Unless they name the controllers, it asks a broker.
func sourceController(
	ctx context.Context, source *fetch.Source, brokers []fetch.Broker, mirror map[string]string,
) (*Controller, error) {
	configs := maps.Clone(mirror)
	for key, value := range mirror {
		if name, ok := strings.CutPrefix(key, ControllerPrefix); ok {
			configs[name] = value
		}
	}
	if addresses := messages.ParseList(mirror[ControllerServers]); len(addresses) > 0 {
		return NewController(addresses, configs)
	}
	var d Description
	err := errors.New("the source reports no broker")
	for _, b := range brokers {
		var values map[string]string
		if values, err = nodeConfigs(ctx, source, int32(b.ID)); err == nil {
			if d, err = parseBrokerConfigs(values); err != nil {
				return nil, errors.New("the source is neither Kagami nor Apache Kafka in KRaft mode")
			}
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("find the source's controllers, which %s can name instead: %w", ControllerServers, err)
	}
	if mirror[ControllerPrefix+protocol] == "" {
		ours := cmp.Or(mirror[protocol], "PLAINTEXT")
		theirs := d.ControllerProtocol
		exposesMore := theirs != ours && (theirs != "PLAINTEXT" || strings.HasSuffix(ours, "SSL"))
		if !strings.HasSuffix(theirs, "SSL") && exposesMore {
			return nil, fmt.Errorf("credentials would travel to and from the source's controllers without TLS, "+
				"unlike %s=%s; set %s%s=%s to allow that", protocol, ours, ControllerPrefix, protocol, theirs)
		}
		configs[protocol] = theirs
	}
	return NewController(d.Controllers, configs)
}

// credentialImage returns an image that keeps SCRAM credentials and ignores all other records.
func credentialImage() *image { return &image{credentials: fetch.Settings{}} }

// applyCredential applies UserScramCredentialRecord and RemoveUserScramCredentialRecord. It skips a
// credential with an oversized field.
func (i *image) applyCredential(kind uint32, r *recordReader) error {
	const set, remove = 11, 22
	if kind != set && kind != remove {
		return nil
	}
	if r.version > 0 {
		return fmt.Errorf("%w: record type %d has version %d, which is newer than this build of Kagami",
			messages.ErrUnsupportedVersion, kind, r.version)
	}
	user := messages.CredentialSetting(r.CompactString(), messages.ScramMechanism(r.Int8()))
	var c messages.ScramCredential
	if kind == set {
		c = messages.ScramCredential{
			Salt:       bytes.Clone(r.CompactBytes()),
			StoredKey:  bytes.Clone(r.CompactBytes()),
			ServerKey:  bytes.Clone(r.CompactBytes()),
			Iterations: r.Int32(),
		}
	}
	switch {
	case !r.Ok():
		return fmt.Errorf("%w: record type %d is incomplete", batch.ErrCorrupt, kind)
	case kind == remove:
		delete(i.credentials, user)
	case max(len(user.Name), len(c.Salt), len(c.StoredKey), len(c.ServerKey)) > credentialFieldBytesMax:
	case len(i.credentials) >= credentialsMax:
		return fmt.Errorf("the source has more than %d SCRAM credentials", credentialsMax)
	default:
		i.credentials[user] = messages.SettingValue{Credential: c, Via: i.via}
	}
	return nil
}
