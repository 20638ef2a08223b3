package sampler

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/kafka/pki"
)

func TestCertificatesOfATargetAreWatched(t *testing.T) {
	ca := pki.NewAuthority(t)
	caFile := filepath.Join(t.TempDir(), "ca.pem")
	keyFile := filepath.Join(t.TempDir(), "key.pem")
	expires := ca.Cert.NotAfter.Add(-time.Hour)
	pki.Put(t, caFile, ca.CA())
	pki.Put(t, keyFile, ca.Issue(t, "guest", expires).PEM(t))

	stores := map[string]certificateStore{}
	addTargetStores(stores, messages.Target{Mirror: "m", Guest: messages.Guest{Protocol: "SSL"}}, map[string]string{
		"bootstrap.servers": "c:9092", "security.protocol": "SSL",
		"ssl.truststore.type": "PEM", "ssl.truststore.location": caFile,
		"controller.ssl.keystore.type": "PEM", "controller.ssl.keystore.location": keyFile,
		"guest.ssl.keystore.type": "PEM", "guest.ssl.keystore.location": keyFile,
	})
	got := map[string]int64{}
	for name, store := range stores {
		certs, err := store.load()
		require.NoError(t, err, name)
		got[name] = store.expiry(certs).Unix()
	}
	require.Equal(t, map[string]int64{
		"target:m/ca": ca.Cert.NotAfter.Unix(), "target-controller:m/ca": ca.Cert.NotAfter.Unix(),
		"target-controller:m": expires.Unix(), "guest:m": expires.Unix(),
	}, got)
}
