package admin_test

import (
	"context"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/progress"
)

func TestReloadShowsTheProgressOfItsLongTasks(t *testing.T) {
	t.Parallel()
	shown := make(chan struct{})
	s, err := admin.New(admin.Config{Reload: func(ctx context.Context, _ bool) ([]string, error) {
		task := progress.Start(ctx, "indexing Data.fs")
		defer task.End()
		task.Report(0.5)
		select {
		case <-shown:
			return nil, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(s.Handler())
	defer server.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	defer s.Shutdown(ctx)
	show := sync.OnceFunc(func() { close(shown) })
	end, err := admin.Client{URL: server.URL}.Reload(ctx, false, func(m admin.Message) {
		if m.Text == "indexing Data.fs: 50%" {
			show()
		}
	})
	if err != nil || end.Failure != nil {
		t.Fatalf("the reload ends with %+v, %v", end, err)
	}
}
