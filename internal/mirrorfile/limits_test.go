package mirrorfile

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEndlessAndOversizedFilesAreRejected(t *testing.T) {
	dir := t.TempDir()
	pipe := filepath.Join(dir, "pipe")
	large := filepath.Join(dir, "large")
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	require.NoError(t, os.WriteFile(large, []byte(strings.Repeat("hunter2", fileBytesMax/4)), 0o600))
	for path, want := range map[string]string{
		"/dev/zero": " is not a regular file", pipe: " is not a regular file", large: " has more than",
	} {
		_, err := Load(path)
		require.ErrorContains(t, err, path+want)
		mirrors, err := Parse("f",
			[]byte("mirrors: {dr: {topics: [t], config: {bootstrap.servers: 'a:1', sasl.jaas.config: {file: "+path+
				"}}}}"))
		require.NoError(t, err)
		_, err = mirrors[0].Resolve()
		require.ErrorContains(t, err, "f:1: sasl.jaas.config: "+path+want)
		require.NotContains(t, err.Error(), "hunter2")
	}
	zero, err := os.Open("/dev/zero")
	require.NoError(t, err)
	defer zero.Close()
	_, err = Read("stdin", zero)
	require.ErrorContains(t, err, "stdin has more than")
}

func TestAliasesAreLimitedByTheirExpandedSize(t *testing.T) {
	// file declares a mirror, and aliases of it.
	file := func(body string, aliases int) []byte {
		text := []byte("mirrors:\n  dr: &dr " + body + "\n")
		for i := range aliases {
			text = fmt.Appendf(text, "  m%d: *dr\n", i)
		}
		return text
	}
	const ordinary = "{topics: [t], config: {bootstrap.servers: 'a:1', security.protocol: SSL, sasl.jaas.config: " +
		"{file: a}, ssl.key.password: {file: b}"
	mirrors, err := Parse("f", file(ordinary+"}}", 999))
	require.NoError(t, err)
	require.Len(t, mirrors, 1000)

	var keys []byte
	for i := range 100 {
		keys = fmt.Appendf(keys, "k%d: v, ", i)
	}
	unknown := string(keys)
	for name, tc := range map[string]struct {
		text []byte
		want string
	}{
		"long list": {
			file("{topics: [&t "+strings.Repeat("t", 30_000)+strings.Repeat(", *t", 200)+"]}", 0),
			"once its aliases are expanded",
		},
		"many mirrors": {file("{"+unknown+"}", 1000), "once its aliases are expanded"},
		"cycle":        {file("{topics: *dr}", 0), "once its aliases are expanded"},
		"many secrets": {file(ordinary+", ssl.keystore.password: {file: c}}}", 999), "secrets can be read from files"},
		"many errors":  {file("{"+unknown+"}", 100), `unknown key "k0"`},
	} {
		_, err := Parse("f", tc.text)
		require.ErrorContains(t, err, tc.want, name)
		require.LessOrEqual(t, strings.Count(err.Error(), "\n"), errorsMax, name)
	}
}
