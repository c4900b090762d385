package remote_test

import (
	"flag"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "6") // many tests only wait; the command line overrides this
	testutil.RunWithLeakCheck(m)
}
