package zeoserver_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func (s *server) labeled(t *testing.T, label string) *client {
	c := s.connect(t)
	c.must("set_client_label", text(label))
	return c
}

// stall commits a change of an object, and pauses between the vote and the finish.
func (c *client) stall(object uint64, pause time.Duration) {
	c.nc.SetDeadline(time.Now().Add(time.Hour))
	c.stage(1, write{object, 0, "x"})
	c.must("vote", number(1))
	time.Sleep(pause)
	c.must("tpc_finish", number(1))
}

// grep returns the lines of the log that contain text.
func (s *server) grep(text string) []string {
	synctest.Wait()
	return slices.DeleteFunc(strings.Split(s.log.String(), "\n"), func(line string) bool { return !strings.Contains(line, text) })
}

func wantLine(t *testing.T, lines []string, pattern string) {
	t.Helper()
	if !slices.ContainsFunc(lines, regexp.MustCompile(pattern).MatchString) {
		t.Errorf("no line matches %s:\n%s", pattern, strings.Join(lines, "\n"))
	}
}

func TestManualFindsWhyTheSiteWasSlow(t *testing.T) {
	t.Parallel()
	step := manual.Find(t, "guide/diagnosing.md", "journalctl")
	synctest.Test(t, func(t *testing.T) {
		m := storagetest.NewMirror(t, "first", "second")
		s := serveOnPipes(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": m.Mirror}})
		one, two, three := s.labeled(t, "instance1"), s.labeled(t, "instance2"), s.labeled(t, "instance3")
		serial := one.commit(write{1, 0, "fast"})

		// A client stalls. The next one changes an object on which it relies, and the third one waits behind both.
		two.stage(1, write{2, 0, "stalled"})
		two.queue("checkCurrentSerialInTransaction", oid(1), tid(serial), number(1))
		two.must("vote", number(1))
		var votes []zeowire.ID
		for i, c := range []*client{one, three} {
			c.stage(2, []write{{1, serial, "waiting"}, {3, 0, "waiting"}}[i])
			votes = append(votes, c.begin("vote", number(2)))
			synctest.Wait()
		}
		time.Sleep(8 * time.Second)
		two.must("tpc_finish", number(1))
		for i, c := range []*client{one, three} {
			c.wait(votes[i])
			time.Sleep(time.Millisecond)
			c.must("tpc_finish", number(2))
		}

		m.Backend("second").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Delay: 3 * time.Second, Times: 1})
		slowDisk := one.commit(write{5, 0, "small"})
		times := health.LocalOf(m.Mirror).FinishTimes()
		if first, second := times["first"].Quantile(0.99), times["second"].Quantile(0.99); first > time.Millisecond || second < 2*time.Second {
			t.Errorf("the backends' 99th percentiles are %v and %v, want only the second to be slow", first, second)
		}

		var huge []write
		for i := range uint64(2000) {
			huge = append(huge, write{100 + i, 0, "0123456789"})
		}
		for _, name := range []string{"first", "second"} {
			m.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallStore, Kind: storagetest.Observe, Delay: time.Millisecond})
		}
		three.commit(huge...)

		lines := s.grep(regexp.MustCompile(`grep '(.*)'`).FindStringSubmatch(step.Text)[1])
		wantLine(t, lines, `client=instance2 took=8s lock_wait_time=0s vote_time=0s client_time=8s finish_time=0s objects=1 blobs=0 bytes=7$`)
		wantLine(t, lines, `client=instance1 .* lock_wait_time=8s .* waited_for=instance2$`)
		wantLine(t, lines, `client=instance3 .* lock_wait_time=8.001s .* waited_for=instance2$`)
		wantLine(t, lines, fmt.Sprintf(`tid=%v client=instance1 took=3s .* finish_time=3s objects=1 blobs=0 bytes=5$`, slowDisk))
		wantLine(t, lines, `client=instance3 took=2s .* objects=2000 blobs=0 bytes=20000$`)
		if all := strings.Join(lines, "\n"); len(lines) != 5 || strings.Contains(all, "user") || strings.Contains(all, "description") {
			t.Errorf("want five lines without users and descriptions:\n%s", all)
		}
		step.Check(strings.Join(slices.Concat(s.grep("client=instance2"), s.grep("waited_for")), "\n"))
	})
}

func TestSlowCommitsDoNotFloodTheLogOrHideAStall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := serveOnPipes(t, zeoserver.Config{})
		c := s.connect(t)
		for i := range uint64(20) {
			c.stall(i, 2*time.Second)
		}
		if lines := s.grep("slow commit"); len(lines) != 10 {
			t.Errorf("20 slow commits in 40 s have logged %d lines, want 10", len(lines))
		}
		c.stall(20, 5*time.Second)
		wantLine(t, s.grep("slow commit"), `took=5s .* suppressed=10$`)
		time.Sleep(time.Minute)
		c.stall(21, 1500*time.Millisecond)
		wantLine(t, s.grep("slow commit"), `took=1.5s .* bytes=1$`)
	})
}

func TestASampleOfTheLoadsIsTimed(t *testing.T) {
	t.Parallel()
	s := serve(t, zeoserver.Config{})
	c := s.connect(t)
	c.commit(write{1, 0, "x"})
	const loads = 30 * latency.SampleRate // the sample is empty once in 10^13 runs
	for range loads {
		c.load(1, storage.MaxTID)
	}
	if n := latency.Of(new(s.Status()["1"])).Loads.Total(); n == 0 || n > loads/4 {
		t.Errorf("%d of %d loads were timed", n, loads)
	}
}
