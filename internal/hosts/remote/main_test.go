package remote_test

import (
	"flag"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "6") // many tests only wait; the command line overrides this
	goleak.VerifyTestMain(m)
}
