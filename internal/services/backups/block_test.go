package backups

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// link is one server's way to an archive.
type link struct {
	archive.Store
	hangsUntil time.Time
	down       atomic.Bool
	slowBase   bool // a base takes until its run ends
}

func (l *link) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if l.down.Load() {
		return nil, errors.New("connection refused")
	}
	time.Sleep(time.Until(l.hangsUntil))
	return l.Store.Get(ctx, key)
}

func (l *link) Put(ctx context.Context, key string, body io.Reader, size int64) error {
	if l.down.Load() {
		return errors.New("connection refused")
	}
	if l.slowBase && strings.HasPrefix(key, "base/") {
		<-ctx.Done()
		return ctx.Err()
	}
	return l.Store.Put(ctx, key, body, size)
}

// machine is a mirror with one backup.
type machine struct {
	*mirrorfixture.World
	link    *link
	term    uint64
	mirror  *raidstorage.Mirror
	backups *Set
}

func (m *machine) ok(err error) {
	m.T.Helper()
	testutil.Must(m.T, err)
}

// withMachine runs a test with a stopped machine that has archived a commit.
func withMachine(t *testing.T, test func(*machine)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := &machine{World: mirrorfixture.NewWorld(t, 2), link: &link{Store: archive.Dir(t.TempDir())}}
		_, err := archive.Init(t.Context(), m.link, archive.Options{})
		m.ok(err)
		m.start()
		m.MustCommit(m.mirror, 0, "root")
		m.stop()
		test(m)
	})
}

func (m *machine) backup(interval time.Duration) []Backup {
	return []Backup{{Name: "offsite", URL: "/archive", Store: m.link, Interval: interval, Section: interval,
		Options: func() (archive.Options, error) { return archive.Options{}, nil },
		TempDir: func(*tempdir.Disks) string { return m.T.TempDir() }}}
}

func (m *machine) start() {
	m.mirror = m.Start()
	backups := NewSet(m.backup(time.Second), slog.New(slog.DiscardHandler))
	backups.Start(m.mirror, "host", m.term)
	m.T.Cleanup(func() { backups.Close() })
	m.backups = backups
}

// stop first leaves the archiver time for a base.
func (m *machine) stop() {
	time.Sleep(15 * time.Second)
	m.ok(errors.Join(m.backups.Close(), m.mirror.Close()))
	if all := m.backups.Refresh(); all != nil {
		m.T.Errorf("the status lists stopped backups: %v", all)
	}
}

// work runs the machine for one commit.
func (m *machine) work() {
	m.T.Helper()
	m.start()
	m.wantCommit()
	m.stop()
}

// copy returns a machine with the same data, but without a state directory.
func (m *machine) copy() *machine {
	other := &machine{World: mirrorfixture.NewWorld(m.T, 2), link: &link{Store: m.link.Store}, term: m.term}
	other.Disks[0], other.Disks[1] = m.Snapshot(0), m.Snapshot(1)
	return other
}

// image is like copy, but includes the membership record.
func (m *machine) image() *machine {
	other, record := m.copy(), m.Record()
	record.Epoch = 1
	m.ok(other.Register.CompareAndSet(m.T.Context(), record))
	return other
}

// reverted returns an image of m that lacks an archived commit.
func (m *machine) reverted() *machine {
	image := m.image()
	m.work()
	return image
}

func (m *machine) adopt() {
	synctest.Wait() // a verdict precedes the start of its run
	a, err := archive.Open(m.T.Context(), m.link.Store, archive.Options{})
	m.ok(err)
	m.ok(a.Adopt(m.T.Context(), ""))
}

// wantCommitAfter checks that a commit succeeds, and how long it waits.
func (m *machine) wantCommitAfter(wait time.Duration) {
	m.T.Helper()
	began := time.Now()
	m.MustCommit(m.mirror, 1, "work")
	if took := time.Since(began); took != wait {
		m.T.Fatalf("the commit took %v, want %v", took, wait)
	}
}

func (m *machine) wantCommit() {
	m.T.Helper()
	m.wantCommitAfter(0)
}

func (m *machine) wantBlocked(reason string) {
	m.T.Helper()
	_, err := mirrorfixture.Commit(m.mirror, 1, "fork")
	refusal := mirrorfixture.WantErr[*storage.UnavailableError](m.T, "commit", err)
	for _, want := range []string{reason, "restore", "zeoraid backup adopt"} {
		if !strings.Contains(refusal.Error(), want) || !strings.Contains(m.mirror.Status().Reason, want) {
			m.T.Fatalf("the refusal or the status lacks %q: %v", want, refusal)
		}
	}
	mirrorfixture.WantData(m.T, m.mirror, 0, "root")
}

const wentBack = "gone back in time"

func TestRevertedMachineIsBlockedUntilAnAdoption(t *testing.T) {
	withMachine(t, func(m *machine) {
		image := m.reverted()
		image.start()
		image.wantBlocked(wentBack)
		image.stop()
		image.start()
		image.wantBlocked(wentBack)
		image.adopt()
		time.Sleep(30 * time.Second)
		image.wantCommit()
	})
}

func TestOnlyTheRemovalOfTheBackupIsAReloadThatEndsTheBlock(t *testing.T) {
	withMachine(t, func(m *machine) {
		image := m.reverted()
		image.start()
		image.wantBlocked(wentBack)
		image.link.down.Store(true)
		image.backups.Replace(image.backup(2 * time.Second))
		time.Sleep(10 * time.Second)
		image.wantBlocked(wentBack)
		image.backups.Replace(nil)
		image.wantCommit()
	})
}

func TestLateAnswerBlocksAndOutlastsAFailover(t *testing.T) {
	withMachine(t, func(m *machine) {
		image := m.reverted()
		began := time.Now()
		image.link.hangsUntil = began.Add(5 * time.Second)
		image.start()
		mirrorfixture.WantData(m.T, image.mirror, 0, "root")
		barrier, err := image.mirror.Begin(m.T.Context(), storage.Meta{})
		m.ok(err)
		_, err = barrier.Vote(m.T.Context())
		m.ok(errors.Join(err, barrier.Abort(m.T.Context())))
		if took := time.Since(began); took != 0 {
			m.T.Errorf("the start, a load and an empty vote took %v", took)
		}
		image.wantCommitAfter(3 * time.Second)
		image.wantCommit()
		time.Sleep(3 * time.Second)
		for range 2 {
			image.wantBlocked(wentBack)
			image.stop()
			image.term++
			image.start()
		}
		image.wantBlocked(wentBack)
	})
}

func TestBlockByACloneNamesItBeforeTheRestore(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.image().work()
		m.start()
		m.wantBlocked("a clone of this server has written")
		synctest.Wait()
		_, refusal := mirrorfixture.Commit(m.mirror, 1, "monday")
		texts := []string{refusal.Error()}
		for _, alert := range m.backups.Refresh()[0].Alerts {
			if alert.Kind == archive.AlertWentBack {
				texts = append(texts, alert.Hint)
			}
		}
		if len(texts) != 2 {
			m.T.Fatalf("want the refusal and one alert, got %q", texts)
		}
		for _, text := range texts {
			before, after, _ := strings.Cut(text, "restore run")
			if !strings.Contains(before, "rule out a clone") || !strings.Contains(after, "if a clone has made them, stop it") {
				m.T.Errorf("the advice does not begin with the clone, or has no remedy for it: %s", text)
			}
		}
		m.adopt()
		time.Sleep(30 * time.Second)
		m.wantCommit()
	})
}
