//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
)

// built is cmd/zeoraid, which all tests share because linking it takes seconds.
var built struct {
	once sync.Once
	path string
	err  error
}

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "interop")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	built.path = filepath.Join(dir, "zeoraid")
	m.Run()
}

// build returns the path of zeoraid, in a directory that belongs to the test.
func build(ctx context.Context, t *testing.T) string {
	t.Helper()
	built.once.Do(func() {
		// Other tests wait for this build, so it outlives the caller's deadline.
		if out, err := exec.CommandContext(context.WithoutCancel(ctx), "go", "build", "-o", built.path, "../../cmd/zeoraid").CombinedOutput(); err != nil {
			built.err = fmt.Errorf("building zeoraid: %w\n%s", err, out)
		}
	})
	if built.err != nil {
		t.Fatal(built.err)
	}
	program := filepath.Join(t.TempDir(), "zeoraid")
	if err := os.Link(built.path, program); err != nil {
		t.Fatal(err)
	}
	return program
}
