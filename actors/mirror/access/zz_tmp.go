package access

import (
	"context"
	"kagami/actors/mirror/syncrun"
	"kagami/internal/protection"
	"kagami/internal/security/secrets"
)

func Preview(ctx context.Context, run syncrun.Run, static map[string]string, ring *secrets.Ring, authorizes bool, topics []string) ([]protection.Finding, error) {
	return nil, nil
}
