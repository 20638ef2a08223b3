package deploy

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"kagami/internal/config"
	"kagami/node"
)

func TestPackagedSettingsAreValid(t *testing.T) {
	c, err := node.LoadConfig("../../deploy/packaging/node.properties", nil)
	require.NoError(t, err)
	require.Equal(t, "/var/lib/kagami/data", c.DataDir)
}

func TestComposeSettingsAreValid(t *testing.T) {
	text, err := os.ReadFile("../../deploy/compose/compose.yaml")
	require.NoError(t, err)
	var compose struct {
		Services map[string]struct{ Environment map[string]string }
	}
	require.NoError(t, yaml.Unmarshal(text, &compose))
	var environ []string
	for name, value := range compose.Services["kagami"].Environment {
		t.Setenv(name, value)
		environ = append(environ, name+"="+value)
	}
	_, unknown, err := config.FromEnvironment(environ, "")
	require.NoError(t, err)
	require.Empty(t, unknown)
	c, err := node.LoadConfig("", nil)
	require.NoError(t, err)
	require.Len(t, c.Advertised, 2)
}

// A chart cannot include a file from outside its directory.
func TestChartHasTheCurrentAlerts(t *testing.T) {
	want, err := os.ReadFile("../../deploy/prometheus/alerts.yml")
	require.NoError(t, err)
	got, err := os.ReadFile("../../deploy/helm/kagami/alerts.yml")
	require.NoError(t, err)
	require.Equal(t, string(want), string(got), "run make generate")
}
