//go:build long

package daemon

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

const day = 24 * time.Hour

const ordinaryConfig = `<zeo>
address @zeoraid/site
<ssl>
certificate $CONFIG_DIR/zeo.pem
authenticate $CONFIG_DIR/zeo.pem
</ssl>
</zeo>
<admin>
address 127.0.0.1:0
<ssl>
certificate $CONFIG_DIR/admin.pem
</ssl>
</admin>
<eventlog>
level warning
<logfile>
path $CONFIG_DIR/log
</logfile>
</eventlog>
<raidstorage 1>
pack-schedule daily 03:00 UTC
pack-retention 1h
scrub-interval 23h
free-space-warning 1MB
on-event $CONFIG_DIR/mail
<filestorage 1>
path $CONFIG_DIR/1.fs
blob-dir $CONFIG_DIR/blobs1
</filestorage>
<filestorage 2>
path $CONFIG_DIR/2.fs
blob-dir $CONFIG_DIR/blobs2
</filestorage>
<backup nas>
url $CONFIG_DIR/share
retention 7d
</backup>
</raidstorage>
`

// ordinarySite is a server on a simulated clock. It has no listeners, which would stop that clock.
type ordinarySite struct {
	*standalone
	t        *testing.T
	dir      string
	log      *running.LogOutput
	renewals map[string]time.Time
}

func newOrdinarySite(t *testing.T) *ordinarySite {
	s := &ordinarySite{t: t, dir: testutil.MemoryDir(t), renewals: make(map[string]time.Time)}
	s.write("conf", ordinaryConfig)
	s.write("mail", "#!/bin/sh\n")
	for _, dir := range []string{"share", "blobs1", "1-state"} {
		s.must(os.Mkdir(s.path(dir), 0o700), os.Mkdir(s.path(dir+"/#snapshot"), 0o500), os.Mkdir(s.path(dir+"/@eaDir"), 0))
	}
	_, err := archive.Init(t.Context(), archive.Dir(s.path("share")), archive.Options{})
	s.must(err)
	s.renew()
	return s
}

func (s *ordinarySite) must(errs ...error) {
	s.t.Helper()
	if err := errors.Join(errs...); err != nil {
		s.t.Fatalf("%v: %v", time.Now(), err)
	}
}

func (s *ordinarySite) path(name string) string { return filepath.Join(s.dir, name) }

func (s *ordinarySite) write(name, text string) {
	s.must(os.WriteFile(s.path(name), []byte(text), 0o700))
}

// renew replaces the certificates that are due, as Certbot does.
func (s *ordinarySite) renew() {
	for name, c := range map[string]struct{ life, due time.Duration }{"zeo.pem": {160 * time.Hour, 80 * time.Hour}, "admin.pem": {45 * day, 30 * day}} {
		if now := time.Now(); !now.Before(s.renewals[name]) {
			testutil.NewCertificate(s.t, x509.Certificate{NotBefore: now, NotAfter: now.Add(c.life)}, nil).Write(s.t, s.path(name), s.path(name))
			s.renewals[name] = now.Add(c.due)
		}
	}
}

func (s *ordinarySite) start() {
	cfg, err := config.Load(s.path("conf"), config.Options{})
	s.must(err)
	var logger *slog.Logger
	logger, s.log, err = running.OpenLog(cfg.Log, nil, io.Discard, io.Discard)
	s.must(err)
	opened, err := running.Open(s.t.Context(), cfg, logger)
	s.must(err)
	d := &daemon{Options: Options{Started: cfg, File: cfg.Path}, logger: logger}
	s.standalone = &standalone{service: &service{daemon: d, opened: opened}, checks: newCheckWarnings(opened)}
	s.current.Store(cfg)
}

func (s *ordinarySite) stop() { s.must(s.opened.Close(), s.log.Close()) }

// alarms runs the checks, and returns what would make "zeoraid status" exit with another status than 0.
func (s *ordinarySite) alarms() (text string) {
	defer background.Go(s.t.Context(), func(ctx context.Context) { s.runChecks(ctx, s.current.Load, s.describeStandalone) })()
	time.Sleep(recheckInterval)
	synctest.Wait()
	s.checks.update(s.checkResult().Findings)
	st := s.opened.Mirrors["1"].Status()
	if st.Condition != raidstorage.Optimal || len(st.Warnings) > 0 {
		return fmt.Sprint(st.Condition, st.Warnings)
	}
	return ""
}

// dateArchive gives the new files of the share the simulated time, which is earlier than the real one.
func (s *ordinarySite) dateArchive() {
	s.must(filepath.WalkDir(s.path("share"), func(path string, _ fs.DirEntry, _ error) error {
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.ModTime().After(time.Now()) {
			return os.Chtimes(path, time.Now(), time.Now())
		}
		return nil
	}))
}

// The server's polls make an idle day cost seconds. So it stays up only for the first RAIDSTORAGE_UPTIME_DAYS,
// and afterwards runs for a few minutes each night. The default sample ends once every certificate has been renewed;
// ".ci/run full" sets RAIDSTORAGE_NIGHTS to 365.
func TestHealthySiteRaisesNoAlarmForAYear(t *testing.T) {
	t.Parallel()
	nights, uptime := seeded.Number(t, "RAIDSTORAGE_NIGHTS", 32), seeded.Number(t, "RAIDSTORAGE_UPTIME_DAYS", 0)
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(3*time.Hour - 30*time.Second)
		s := newOrdinarySite(t)
		s.start()
		defer s.stop()
		stayHealthy := func(until time.Time, step time.Duration) {
			for ; time.Now().Before(until); time.Sleep(min(step, time.Until(until))) {
				if text := s.alarms(); text != "" {
					t.Fatalf("%v: %s", time.Now(), text)
				}
			}
		}
		var serial storage.TID
		for night := range nights {
			began, m := time.Now(), s.opened.Mirrors["1"]
			var err error
			serial, err = storage.Update(t.Context(), s.opened.Storages["1"], storage.Meta{}, func(txn storage.Txn) error {
				return raidstorage.StoreBlob(t.Context(), txn, 0, serial, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader(began.String()))
			})
			s.must(err, os.Rename(s.path("log"), s.path("log.1")))
			stayHealthy(began.Add(3*time.Minute), time.Minute)
			s.must(s.log.Reopen())
			if st := m.Status(); night > 25 {
				packed := time.Since(st.Membership.PackHorizon.Time()) < 25*day // only uptime counts toward the retention
				scrubbed := st.Scrub.Last != nil && time.Since(st.Scrub.Last.Ended) < day
				archived := s.opened.Backups("1")[0].Restorable.Through == serial
				if !packed || !scrubbed || !archived {
					t.Fatalf("night %d: packed %t, scrubbed %t, archived %t", night, packed, scrubbed, archived)
				}
			}
			s.renew()
			s.dateArchive()
			if night < uptime {
				stayHealthy(began.Add(day), time.Hour)
				continue
			}
			s.stop()
			time.Sleep(time.Until(began.Add(day)))
			s.start()
		}
	})
}

func TestChecksCoverTheFilesInUse(t *testing.T) {
	t.Parallel()
	for name, hide := range map[string]func(*ordinarySite){
		"edited": func(s *ordinarySite) {
			s.write("conf", strings.NewReplacer("zeo.pem", "admin.pem", "on-event", "#").Replace(ordinaryConfig))
		},
		"unreadable": func(s *ordinarySite) { s.File = "" },
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newOrdinarySite(t)
			time.Sleep(120*time.Hour - time.Minute)
			s.start()
			defer s.stop()
			want := func(text string) {
				if got := s.alarms(); !strings.Contains(got, text) || text == "" && got != "" {
					t.Errorf("%s: got %q, want %q", name, got, text)
				}
			}
			hide(s)
			want("")
			time.Sleep(2 * time.Minute)
			want(`zeo.pem" expires`)
			s.must(os.Remove(s.path("zeo.pem")))
			want("cannot be read again")
			s.renew()
			want("")
			s.must(os.Remove(s.path("mail")))
			want("on-event")
		})
	}
}
