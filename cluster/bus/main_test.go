package bus_test

import (
	"testing"

	"kagami/cluster/bus/bustest"
)

func TestMain(m *testing.M) { bustest.Main(m, nil) }
