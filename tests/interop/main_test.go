//go:build interop

package interop_test

import (
	"context"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
)

var sharedProgram hosttest.Program

func TestMain(m *testing.M) {
	defer sharedProgram.Remove()
	m.Run()
}

// build returns the path of zeoraid.
func build(ctx context.Context, t *testing.T) string {
	t.Helper()
	program, err := sharedProgram.Build(context.WithoutCancel(ctx)) // other tests wait for it too
	if err != nil {
		t.Fatal(err)
	}
	return program
}
