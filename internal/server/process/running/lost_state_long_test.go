//go:build long

package running_test

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// twoDisks is a standalone server whose backends first and second have a directory each.
type twoDisks struct {
	*testing.T
	dir string
}

func newTwoDisks(t *testing.T) twoDisks {
	t.Parallel()
	d := twoDisks{t, t.TempDir()}
	d.must(os.Mkdir(d.dir+"/first", 0o700), os.Mkdir(d.dir+"/second", 0o700))
	return d
}

func (d twoDisks) must(errs ...error) {
	d.Helper()
	testutil.Must(d, errs...)
}

func (d twoDisks) backend(name, more string) string { return file(d.dir+"/"+name, name, more) }

func (d twoDisks) with(backends ...string) *config.Config {
	return standalone(d.T, d.dir, strings.Join(backends, ""))
}

func (d twoDisks) both() *config.Config {
	return d.with(d.backend("first", ""), d.backend("second", ""))
}

func (d twoDisks) loseState() { d.must(os.RemoveAll(d.dir + "/state")) }

// unmountFirst leaves an empty mount point, and returns the function that mounts the disk again.
func (d twoDisks) unmountFirst() (mount func()) {
	point, disk := d.dir+"/first", d.dir+"/unmounted"
	d.must(os.Rename(point, disk), os.Mkdir(point, 0o700))
	return func() { d.must(os.Remove(point), os.Rename(disk, point)) } // Remove fails if the server has left files there
}

// outdateSecond disables that backend, commits "latest" without it, and stops the server.
func (d twoDisks) outdateSecond(o *running.Opened) raidstorage.OID {
	configtest.Commit(d, o.Storages["main"], "old")
	d.must(o.Mirrors["main"].Disable(d.Context(), "second", "test"))
	oid := configtest.Commit(d, o.Storages["main"], "latest")
	d.must(o.Close())
	return oid
}

// refusal returns the error of a start that waits in vain for a backend.
func (d twoDisks) refusal(c *config.Config) string {
	d.Helper()
	c.Storages[0].Kind.(*config.Mirror).Timeouts.Open = 2 * time.Second
	return configtest.OpenFails(d.T, c)
}

func (d twoDisks) wantRefused(c *config.Config) {
	d.Helper()
	says := d.refusal(c)
	if !strings.Contains(says, "second.fs.notes shows that the mirror has run before") || !strings.Contains(says, "-force main/second") {
		d.Fatal(says)
	}
}

// The system disk is lost, and the disk with the latest commits is not mounted. Clients must not get the outdated backend (rule S3).
func TestServerWithoutItsStateWaitsForAnUnmountedDisk(t *testing.T) {
	d := newTwoDisks(t)
	oid := d.outdateSecond(configtest.Open(t, d.both()))
	d.loseState()
	mount := d.unmountFirst()
	d.wantRefused(d.both())
	mount()
	configtest.CheckData(t, configtest.Open(t, d.both()).Storages["main"], oid, "latest")
}

func TestCheckAnnouncesTheRefusalOfAnEmptyBackend(t *testing.T) {
	d := newTwoDisks(t)
	serveStandalone(t, d.with(d.backend("first", "")))
	const announced = "the first start needs -force"
	mirror := fmt.Sprintf("<raidstorage main>\nstate-dir %s/state\n%s%s</raidstorage>\n", d.dir, d.backend("first", ""), d.backend("second", ""))
	if got := configtest.WarningsOf(t, d.dir, mirror); strings.Contains(got, announced) {
		t.Errorf("with the record: %s", got)
	}
	d.loseState()
	if got := configtest.WarningsOf(t, d.dir, mirror); !strings.Contains(got, announced) {
		t.Errorf("without the record: %s", got)
	}
	d.must(os.Remove(d.dir + "/first/first.fs.notes"))
	if got := configtest.WarningsOf(t, d.dir, mirror); strings.Contains(got, announced) {
		t.Errorf("at a first migration: %s", got)
	}
}

func TestFileOfARefusedFirstStartHasBelongedToNoMirror(t *testing.T) {
	d := newTwoDisks(t)
	o := configtest.Open(t, configtest.Load(t, "<zeo>\naddress 1\n</zeo>\n"+d.backend("first", ""), nil))
	oid := configtest.Commit(t, o.Storages["first"], "moved in")
	d.must(o.Close(), os.Remove(d.dir+"/second"))
	if says := d.refusal(d.both()); !strings.Contains(says, "run: install -d") {
		t.Fatal(says)
	}
	d.must(os.Mkdir(d.dir+"/second", 0o700))
	configtest.CheckData(t, configtest.Open(t, d.both()).Storages["main"], oid, "moved in")
}

func TestEmptyBackendsThatCannotHaveTheLatestCommitsRefuseNoStart(t *testing.T) {
	for name, added := range map[string]func(twoDisks) string{
		"async":  func(d twoDisks) string { return d.backend("second", "role async\n") },
		"spare":  func(d twoDisks) string { return d.backend("second", "role spare\n") },
		"memory": func(twoDisks) string { return "<mappingstorage second>\n</mappingstorage>\n" },
	} {
		t.Run(name, func(t *testing.T) {
			d := newTwoDisks(t)
			serveStandalone(t, d.with(d.backend("first", "")))
			d.loseState()
			serveStandalone(t, d.with(d.backend("first", ""), added(d)))
		})
	}
}

func TestNewDatabaseStartsBesideTheNotesOfADeletedOne(t *testing.T) {
	d := newTwoDisks(t)
	serveStandalone(t, d.both())
	d.loseState()
	d.must(os.Remove(d.dir+"/first/first.fs"), os.Remove(d.dir+"/second/second.fs"))
	serveStandalone(t, d.both())
}

func TestAutomaticRestoreStartsBesideTheNotesOfTheLostFile(t *testing.T) {
	d := newTwoDisks(t)
	serveStandalone(t, d.both())
	d.loseState()
	d.unmountFirst()
	start := opening.Start{Origins: map[string]opening.Origin{"main": {}}}
	o, err := running.OpenWithStart(t.Context(), d.both(), nil, start)
	d.must(err)
	d.must(o.Close())
}

func TestForcedStartWithoutStateFillsTheNewDisk(t *testing.T) {
	d := newTwoDisks(t)
	serveStandalone(t, d.both())
	d.loseState()
	d.unmountFirst()
	o := configtest.Open(t, d.both().Trusting(func(*config.Mirror) []string { return []string{"second"} }))
	d.must(o.Mirrors["main"].Recover(t.Context(), "first"))
}

func TestDiskCanBeReplacedAfterAStartWithoutState(t *testing.T) {
	d := newTwoDisks(t)
	serveStandalone(t, d.both())
	d.loseState()
	m := configtest.Open(t, d.both()).Mirrors["main"]
	d.must(m.Disable(t.Context(), "first", "test"))
	d.unmountFirst()
	d.must(m.Recover(t.Context(), "first"))
}

func TestBackendThatAReloadHasAddedShowsThatItHasBelongedToAMirror(t *testing.T) {
	d := newTwoDisks(t)
	before := d.with(d.backend("first", ""))
	o := configtest.Open(t, before)
	_, err := o.Reload(t.Context(), before, d.both(), nil, false)
	d.must(err, o.Mirrors["main"].Recover(t.Context(), "second"))
	d.outdateSecond(o)
	d.loseState()
	d.unmountFirst()
	d.wantRefused(d.both())
}

// The ZEO server has been started without its disk, and has created a new file.
func TestServerWithoutItsStateWaitsForAnEmptyZEOBackend(t *testing.T) {
	d := newTwoDisks(t)
	serveStandalone(t, d.with(d.backend("second", "")))
	d.loseState()
	d.wantRefused(d.with(fmt.Sprintf("<zeoclient first>\nserver %s\n</zeoclient>\n", serveMemory(t)), d.backend("second", "")))
}

func TestClusterTakesAUsedFileBesideAnEmptyBackend(t *testing.T) {
	d := newTwoDisks(t)
	o := configtest.Open(t, d.with(d.backend("first", "")))
	oid := configtest.Commit(t, o.Storages["main"], "used")
	d.must(o.Close())
	d.loseState()
	host := hosted(t, d.dir, d.backend("first", "host one\n")+d.backend("second", "host one\n"))
	exporters, err := running.Export(t.Context(), host, host.StorageNames(), slog.New(slog.DiscardHandler))
	d.must(err)
	defer func() { d.must(exporters["main/first"].Close(), exporters["main/second"].Close()) }()
	o, err = running.OpenTerm(t.Context(), host, &storeTerm{store: new(clusterStore)}, exporters, slog.New(slog.DiscardHandler),
		opening.Start{})
	d.must(err)
	configtest.CheckData(t, o.Storages["main"], oid, "used")
	d.must(o.Close())
}

func TestReferrersAreNotCopiedToADisabledBackend(t *testing.T) {
	c := newConversion(t, asMirror)
	disk := t.TempDir()
	c.single = standalone(t, c.dir, file(c.dir, "main", "")+file(disk, "third", "role async\n"))
	c.serveSingle(func(m *raidstorage.Mirror) { c.must(m.Disable(t.Context(), "third", "trial")) })
	c.must(errors.Join(os.RemoveAll(disk), os.Mkdir(disk, 0o700), os.WriteFile(filepath.Join(disk, "third.fs"), []byte("FS30 half a co"), 0o600)))
	c.serveSingle(func(*raidstorage.Mirror) {})
	if entries, err := os.ReadDir(disk); err != nil || len(entries) != 1 {
		t.Errorf("the directory has %v, %v", entries, err)
	}
}
