package main

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestDetailsNamesTheLockHolderWithoutAMirror(t *testing.T) {
	t.Parallel()
	const holder = `127.0.0.1:4711 (label "import")`
	s, err := admin.New(admin.Config{Server: func() map[string]zeoserver.Status {
		return map[string]zeoserver.Status{"1": {Waiting: 1, LockedSince: time.Now().Add(-time.Minute), LockHolder: holder}}
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Shutdown(context.Background()) })
	server := httptest.NewServer(s.Handler())
	t.Cleanup(server.Close)
	status, out, _ := controlVerbs(t.Context(), "details", "-admin", server.URL)
	if status != exitUnknown || !strings.HasPrefix(out, "unknown: the server has no mirror\n") || !strings.Contains(out, holder) {
		t.Errorf("exit status %d:\n%s", status, out)
	}
}
