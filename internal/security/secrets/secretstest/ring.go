// Package secretstest provides deterministic encryption keys for tests.
package secretstest

import (
	"bytes"
	"encoding/base64"
	"strings"
	"testing"

	"kagami/internal/security/secrets"
)

// Ring returns a ring with one key per seed. The first is the primary key.
func Ring(tb testing.TB, seeds ...byte) *secrets.Ring {
	tb.Helper()
	var lines []string
	for _, s := range seeds {
		lines = append(lines, base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{s}, secrets.KeyBytes)))
	}
	r, err := secrets.Parse(strings.Join(lines, "\n"))
	if err != nil {
		tb.Fatal(err)
	}
	return r
}
