package backups

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestMain(m *testing.M) { testutil.RunWithLeakCheck(m) }
