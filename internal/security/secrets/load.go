package secrets

import (
	"fmt"
	"io"
	"os"

	"kagami/internal/config"
)

// KeyEnv names the environment variable that can hold the encryption keys instead of a
// file.
const KeyEnv = "KAGAMI_SECRETS_KEY"

// keyFileBytesMax limits the size of the key file. It is ample for a hundred keys with
// comments.
const keyFileBytesMax = 64 << 10

// Load reads the encryption keys from file or the environment. It returns nil if neither is
// set.
func Load(file string, env func(string) (string, bool)) (*Ring, error) {
	text, set := env(KeyEnv)
	switch {
	case file != "" && set:
		return nil, fmt.Errorf("%s and %s in the environment are both set: set one", config.SecretsKeyFile, KeyEnv)
	case set:
		r, err := Parse(text)
		if err != nil {
			return nil, fmt.Errorf("%s in the environment: %w", KeyEnv, err)
		}
		return r, nil
	case file == "":
		return nil, nil
	}
	b, err := readOwnerOnlyFile(file)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", config.SecretsKeyFile, err)
	}
	r, err := Parse(string(b))
	if err != nil {
		return nil, fmt.Errorf("%s: %s: %w", config.SecretsKeyFile, file, err)
	}
	return r, nil
}

// readOwnerOnlyFile reads a file, and fails if anyone other than its owner has access to it.
func readOwnerOnlyFile(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if mode := info.Mode(); !mode.IsRegular() || mode.Perm()&0o077 != 0 {
		return nil, fmt.Errorf("%s has mode %s: it must be a file that only its owner can read (chmod 600)", file, mode)
	}
	b, err := io.ReadAll(io.LimitReader(f, keyFileBytesMax+1))
	if err == nil && len(b) > keyFileBytesMax {
		err = fmt.Errorf("%s has more than %d bytes", file, keyFileBytesMax)
	}
	return b, err
}
