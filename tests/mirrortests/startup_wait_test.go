package mirrortests

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/text/release"
)

// filesAt returns the configuration of a mirror of the files at the given paths below dir.
func filesAt(dir string, paths ...string) raidstorage.Config {
	cfg := raidstorage.Config{Membership: new(raidstorage.MemoryRegister)}
	for i, path := range paths {
		opts := filestorage.Options{Durability: filestorage.NoSync}
		cfg.Backends = append(cfg.Backends, filestorage.Backend(mirrorfixture.Name(i), filepath.Join(dir, path), opts))
	}
	return cfg
}

func TestOpenDoesNotWaitForAMistakeInThePaths(t *testing.T) {
	t.Parallel()
	for second, want := range map[string]string{
		"a.fs":      "also the file of backend",
		"link/a.fs": "also the file of backend",
		"directory": "is a directory",
		"file/b.fs": "not a directory",
	} {
		t.Run(second, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				dir, start := t.TempDir(), time.Now()
				wantSame(t, "link", os.Symlink(".", dir+"/link"), nil)
				wantSame(t, "mkdir", os.Mkdir(dir+"/directory", 0o700), nil)
				wantSame(t, "create", os.WriteFile(dir+"/file", nil, 0o600), nil)
				_, err := raidstorage.Open(t.Context(), filesAt(dir, "a.fs", second))
				mirrorfixture.WantErr[*raidstorage.StartError](t, "open", err)
				if took := time.Since(start); took > time.Second || !strings.Contains(err.Error(), want) {
					t.Errorf("Open returned after %v: %v", took, err)
				}
			})
		})
	}
}

func TestOpenWaitsForTheLockOfAPredecessor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		held, err := filestorage.Open(t.Context(), dir+"/b.fs", filestorage.Options{})
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(10*time.Second, func() { held.Close() })
		wantStates(t, mirrorfixture.Open(t, filesAt(dir, "a.fs", "b.fs")), "b1", "b2")
	})
}

func TestMistakeInThePathOfOneBackendAllowsADegradedStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		cfg := filesAt(dir, "disk/a.fs", "b.fs")
		wantSame(t, "mkdir", os.Mkdir(dir+"/disk", 0o700), nil)
		wantSame(t, "close", mirrorfixture.Open(t, cfg).Close(), nil)
		wantSame(t, "unmount", os.Rename(dir+"/disk", dir+"/away"), nil)
		wantSame(t, "remove", os.Remove(dir+"/b.fs"), nil)
		wantSame(t, "mkdir", os.Mkdir(dir+"/b.fs", 0o700), nil)
		time.AfterFunc(10*time.Second, func() { _ = os.Rename(dir+"/away", dir+"/disk") })
		wantStates(t, mirrorfixture.Open(t, cfg), "b1")
	})
}

// It is not parallel, because it redirects the default logger.
func TestOpenWithoutALoggerReportsWhatItWaitsFor(t *testing.T) {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		cfg := filesAt(dir, "a.fs", "late/b.fs")
		time.AfterFunc(10*time.Second, func() { _ = os.Mkdir(dir+"/late", 0o700) })
		wantSame(t, "close", mirrorfixture.Open(t, cfg).Close(), nil)
		wantSame(t, "close after a start without a wait", mirrorfixture.Open(t, cfg).Close(), nil)
		if text := logged.String(); strings.Count(text, "WARN") != 1 || !strings.Contains(text, dir+"/late") {
			t.Errorf("the default logger has received %q, want one warning about the directory", text)
		}
	})
}

// It is not parallel, because it redirects the default logger.
func TestDegradedOpenDoesNotClaimToWait(t *testing.T) {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		cfg := filesAt(dir, "a.fs", "disk/b.fs")
		wantSame(t, "mkdir", os.Mkdir(dir+"/disk", 0o700), nil)
		wantSame(t, "close", mirrorfixture.Open(t, cfg).Close(), nil)
		wantSame(t, "unmount", os.RemoveAll(dir+"/disk"), nil)
		open := cfg.Backends[0].Open
		cfg.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			time.Sleep(time.Second) // simulated time, in which the other backend fails
			return open(ctx)
		}
		wantStates(t, mirrorfixture.Open(t, cfg), "b1")
		if logged.Len() > 0 {
			t.Errorf("the default logger has received %q", &logged)
		}
	})
}

func TestOpenOfAMovedMirrorExplainsHowToConfirmTheMove(t *testing.T) {
	t.Parallel()
	before, after := t.TempDir()+"/before", t.TempDir()+"/after"
	wantSame(t, "mkdir", os.Mkdir(before, 0o700), nil)
	cfg := filesAt(before, "a.fs", "b.fs")
	m := mirrorfixture.Open(t, cfg)
	_, err := mirrorfixture.Commit(m, 1, "data")
	wantSame(t, "commit", err, nil)
	wantSame(t, "close", m.Close(), nil)
	wantSame(t, "move", os.Rename(before, after), nil)

	cfg.Backends = filesAt(after, "a.fs", "b.fs").Backends
	_, err = raidstorage.Open(t.Context(), cfg)
	const advice = `If you have moved its files, start once with -force b1 (Config.Force = []string{"b1"})`
	if err == nil || !strings.Contains(err.Error(), advice) {
		t.Fatalf("Open returned %v", err)
	}
	const cause = "the mirror cannot start: an in-sync backend has another location"
	if !strings.HasPrefix(err.Error(), cause) || strings.Contains(err.Error(), "rolled back") {
		t.Errorf("the error does not begin with its cause, or warns of a rollback of equal backends: %v", err)
	}
	cfg.Force = []string{"b1"}
	mirrorfixture.WantData(t, mirrorfixture.Open(t, cfg), 1, "data")
}

func TestOpenLogsABackendThatIsSlowToOpen(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		var logged strings.Builder
		w.Config.Logger = slog.New(slog.NewTextHandler(&logged, nil))
		w.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			time.Sleep(10 * time.Second) // simulated time
			return w.Opener(1)(ctx)
		}
		wantSame(t, "close", w.Start().Close(), nil)
		if !strings.Contains(logged.String(), `level=INFO msg="waiting for backends to open" backends=[b2]`) {
			t.Errorf("the log is:\n%s", &logged)
		}
	})
}

func TestRefusedStartDoesNotOfferForceInPlaceOfAnUpgrade(t *testing.T) {
	t.Parallel()
	cfg := filesAt(t.TempDir(), "a.fs", "b.fs")
	m := mirrorfixture.Open(t, cfg)
	_, err := mirrorfixture.Commit(m, 1, "data")
	wantSame(t, "commit", err, nil)
	wantSame(t, "close", m.Close(), nil)

	cfg.StartQuorum = 2
	cfg.Timeouts.Open = 500 * time.Millisecond
	cfg.Backends[1].Open = func(context.Context) (raidstorage.Storage, error) { return nil, &release.TooOldError{Host: "host two"} }
	_, err = raidstorage.Open(t.Context(), cfg)
	refusal, ok := errors.AsType[*raidstorage.StartError](err)
	if !ok || !strings.Contains(refusal.Hint, "upgrade all hosts") || strings.Contains(refusal.Hint, "-force") {
		t.Errorf("Open returned %v", err)
	}
}
