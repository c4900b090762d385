package opening

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestProgressPostponesEveryEnclosingTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		outer, cancel := WithIdleTimeout(t.Context(), time.Minute)
		defer cancel()
		inner, cancel := WithIdleTimeout(outer, time.Hour)
		defer cancel()
		began := time.Now()
		for range 5 {
			<-time.After(50 * time.Second)
			Progress(inner)
		}
		<-inner.Done()
		if took, want := time.Since(began), 310*time.Second; took != want || !errors.Is(inner.Err(), context.DeadlineExceeded) {
			t.Errorf("ended after %v with %v, want a timeout after %v", took, inner.Err(), want)
		}
	})
}
