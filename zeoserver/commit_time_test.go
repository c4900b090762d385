package zeoserver_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestCommitTimeRunsFromVoteToFinish(t *testing.T) {
	t.Parallel()
	var seconds atomic.Int64
	s := serve(t, zeoserver.Config{Clock: func() time.Time { return time.Unix(seconds.Load(), 0) }})
	c := s.connect(t)
	c.stage(1, write{1, 0, "x"})
	c.must("ping")
	seconds.Add(60)
	c.must("vote", number(1))
	seconds.Add(3)
	c.must("tpc_finish", number(1))
	if got := s.Status()["1"].CommitTime; got != 3*time.Second {
		t.Errorf("CommitTime = %v, want 3s", got)
	}
}
