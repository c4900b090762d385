package etcd_test

import (
	"flag"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "6") // the tests mostly wait for timeouts; the command line overrides this
	testutil.RunWithLeakCheck(m)
}
