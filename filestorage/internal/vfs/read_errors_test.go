package vfs

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

type countingPeers struct {
	heal.Peers
	readErrors int64
}

func (p *countingPeers) CountReadErrors(n int64) { p.readErrors += n }

func TestDiskThatAlwaysFailsIsLoggedButDoesNotFloodTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		peers := new(countingPeers)
		e := ReadErrors{Peers: peers, Log: slog.New(slog.NewTextHandler(&log, nil))}
		for range 1000 {
			e.Add("/disk/Data.fs", 8192, 4096)
		}
		time.Sleep(logInterval)
		e.Add("/disk/Data.fs", 8192, 4096)
		if got := log.String(); strings.Count(got, "path=/disk/Data.fs offset=8192") != maxLogged+1 || !strings.Contains(got, "total=1001") {
			t.Errorf("the log has:\n%s", got)
		}
		if peers.readErrors != 1001 {
			t.Errorf("the status counts %d errors, want also those that were not logged", peers.readErrors)
		}
	})
}
