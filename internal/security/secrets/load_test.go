package secrets

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEncryptionKeysLoadFromPrivateFileOrEnvironment(t *testing.T) {
	key, err := NewKey()
	require.NoError(t, err)
	ring, err := Parse(key)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "keys")
	require.NoError(t, os.WriteFile(file, []byte(key+"\n"), 0o600))
	none := func(string) (string, bool) { return "", false }
	set := func(name string) (string, bool) { return key, name == KeyEnv }
	r, err := Load("", none)
	require.NoError(t, err)
	require.Nil(t, r)
	for _, got := range []struct {
		file string
		env  func(string) (string, bool)
	}{{file, none}, {"", set}} {
		r, err := Load(got.file, got.env)
		require.NoError(t, err)
		require.Equal(t, ring.Primary(), r.Primary())
	}
	_, err = Load(file, set)
	require.ErrorContains(t, err, "both")
	_, err = Load("", func(string) (string, bool) { return "", true })
	require.ErrorIs(t, err, ErrKeys)
	_, err = Load(t.TempDir(), none)
	require.Error(t, err)
	require.NoError(t, os.Chmod(file, 0o640))
	_, err = Load(file, none)
	require.ErrorContains(t, err, "chmod 600")
	require.NotContains(t, fmt.Sprint(err), key)
}
