package guard_test

import (
	"context"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

type keepingBackend struct {
	*backend
	mirrorfixture.StubKeeper
}

// The operations of tests/faultmatrix reach only some of these methods.
func TestEveryCallForSumsGivesUpOnAHungDisk(t *testing.T) {
	t.Parallel()
	for method := range reflect.TypeFor[sumkeeper.Keeper]().Methods() {
		synctest.Test(t, func(t *testing.T) {
			hung := func(context.Context) error { <-t.Context().Done(); return nil }
			r := guard.New(keepingBackend{new(backend), hung}, &owner{read: timeout}, new(guard.History))
			t.Cleanup(func() { r.Close(func() {}, func() {}) })
			args := []reflect.Value{reflect.ValueOf(t.Context())}
			for i := 1; i < method.Type.NumIn(); i++ {
				args = append(args, reflect.Zero(method.Type.In(i)))
			}
			began := time.Now()
			results := reflect.ValueOf(r.For(guard.Maintain)).MethodByName(method.Name).Call(args)
			if err, took := results[len(results)-1].Interface(), time.Since(began); err == nil || took < timeout {
				t.Errorf("%s has returned %v after %v", method.Name, err, took)
			}
		})
	}
}
