//go:build interop && linux

package recoverytests

import (
	"context"
	"flag"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
)

// program is the path of zeoraid.
var program string

func TestMain(m *testing.M) {
	flag.Parse()
	if flag.Lookup("test.list").Value.String() == "" {
		var zeoraid hosttest.Program
		defer zeoraid.Remove()
		var err error
		if program, err = zeoraid.Build(context.Background()); err != nil {
			panic(err)
		}
	}
	m.Run()
}

func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !keep(v) })
}
