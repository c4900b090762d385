package show

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestMain fails if a test leaves a goroutine behind.
func TestMain(m *testing.M) { testutil.RunWithLeakCheck(m) }
