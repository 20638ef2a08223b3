package kafkacli

import (
	"context"
	"fmt"
	"maps"

	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"

	"kagami/cmd/internal/deadline"
	"kagami/fetch"
)

// ConnectSource returns a client for the source of a mirror with the given settings. sourceConfig
// is the optional properties file from --source-config, which overrides those settings. The caller
// must close the client.
func ConnectSource(ctx context.Context, mirror string, configs map[string]string, sourceConfig string) (*kgo.Client, error) {
	configs, hint := maps.Clone(configs), " (the cluster does not reveal passwords: supply them with --source-config)"
	if sourceConfig != "" {
		overrides, err := loadClientProperties(sourceConfig)
		if err != nil {
			return nil, err
		}
		maps.Copy(configs, overrides)
		hint = ""
	}
	cfg, err := fetch.ParseConfig(configs)
	if err != nil {
		return nil, fmt.Errorf("settings of mirror %s: %w%s", mirror, err, hint)
	}
	return fetch.NewClient(cfg, toolClientID, zap.NewNop(), deadline.ClientOptions(ctx, cfg.Bootstrap, cfg.Auth.Dial)...)
}
