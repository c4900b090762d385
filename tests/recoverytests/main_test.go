//go:build interop && linux

package recoverytests

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

// programVariable holds the directory of zeoraid, which the tests build unless it is set.
const programVariable = "RECOVERYTESTS_BIN"

func TestMain(m *testing.M) {
	flag.Parse()
	if os.Getenv(programVariable) == "" && flag.Lookup("test.list").Value.String() == "" {
		dir, err := os.MkdirTemp("", "recovery")
		if err != nil {
			panic(err)
		}
		defer os.RemoveAll(dir)
		program := filepath.Join(dir, "zeoraid")
		out, err := exec.Command("go", "build", "-o", program, "github.com/zeoraid/raidstorage/cmd/zeoraid").CombinedOutput()
		if err := errors.Join(err, os.Chmod(dir, 0o755), os.Chmod(program, 0o755), os.Setenv(programVariable, dir)); err != nil {
			panic(fmt.Sprintf("build zeoraid: %v: %s", err, out))
		}
	}
	m.Run()
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !keep(v) })
}
