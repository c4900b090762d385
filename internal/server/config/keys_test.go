package config_test

import (
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

// keyEffect is a line of a <raidstorage>, the field of [inEffect] that it sets, and the value of that field.
type keyEffect struct{ line, field, want string }

// keyEffects has a row for each key of a mirror. DIR is a temporary directory.
func keyEffects() []keyEffect {
	const schedule = "pack-schedule sun 03:00 UTC; pack-retention 7d"
	return []keyEffect{
		{"state-dir DIR/other", "StateDir", "DIR/other"},
		{"temp-dir DIR/spool", "TempDirs", "[DIR/spool DIR/state/tmp]"},
		{"write-quorum 2", "WriteQuorum", "2"},
		{"start-quorum 2", "StartQuorum", "2"},
		{"cache-size 1MB", "CacheBytes", "1048576"},
		{"cache-size off", "CacheBytes", "-1"},
		{"read-policy primary-first", "ReadPolicy", "primary first"},
		{"auto-recover no", "AutoRecover", fmt.Sprint(raidstorage.AutoRecoverOff)},
		{"spare-after 2h", "SpareAfter", "2h0m0s"},
		{"catch-up-ratio 3", "CatchUp.Ratio", "3"},
		{"catch-up-ratio off", "CatchUp.Off", "true"},
		{"catch-up-max-delay 7s", "CatchUp.MaxDelay", "7s"},
		{"scrub-interval 1d", "Scrub.Interval", "24h0m0s"},
		{"scrub-interval off", "Scrub.Interval", "0s"},
		{"scrub-rate 2KB", "Scrub.BytesPerSecond", "2048"},
		{"scrub-repair yes", "Scrub.Repair", "true"},
		{"timeout 1h", "Timeouts.Vote", "1h0m0s"},
		{"open-timeout 1h", "Timeouts.Open", "1h0m0s"},
		{"vote-timeout 1h", "Timeouts.Vote", "1h0m0s"},
		{"finish-timeout 1h", "Timeouts.Finish", "1h0m0s"},
		{"read-timeout 1h", "Timeouts.Read", "1h0m0s"},
		{"pack-timeout 1h", "Timeouts.Pack", "1h0m0s"},
		{"pack-compare-rate 2KB", "CompareBytesPerSecond", "2048"},
		{"on-event DIR/missing/notify", "Program", "DIR/missing/notify"},
		{"free-space-warning 2KB", "LeastFree", "2048"},
		{schedule, "Schedule.Calendar", "sun 03:00 UTC"},
		{"pack-retention 2h; pack-schedule sun 03:00 UTC", "Schedule.Retention", "2h0m0s"},
		{"pack-window 1h; " + schedule, "Schedule.Window", "1h0m0s"},
	}
}

// inEffect holds the settings of an open mirror, its monitor and its pack scheduler.
type inEffect struct {
	raidstorage.Config
	Program   string
	LeastFree int64
	Schedule  autopack.Schedule
}

// setting returns a field of [inEffect] for the mirror that was opened with c, and may have been reloaded since.
func setting(t *testing.T, c *config.Config, o *running.Opened, field string) string {
	t.Helper()
	cfg, err := running.MirrorConfig(configtest.MirrorOf(c), "main", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	monitor := reflect.ValueOf(o.Monitors["main"]).Elem() // it has no getters
	r := inEffect{Config: cfg, Program: monitor.FieldByName("program").String(), LeastFree: monitor.FieldByName("leastFree").Int()}
	if s := o.Schedulers["main"].Status(); s != nil {
		r.Schedule = s.Schedule
	}
	v := reflect.ValueOf(&r).Elem()
	for f, current := range reflect.ValueOf(o.Mirrors["main"].Settings()).Fields() {
		if initial := v.FieldByName(f.Name); initial.IsValid() {
			initial.Set(current)
		}
	}
	for name := range strings.SplitSeq(field, ".") {
		v = v.FieldByName(name)
	}
	return fmt.Sprint(v)
}

// mirrorWith loads a mirror in memory with more lines, which are separated by semicolons.
func mirrorWith(t *testing.T, dir, lines string) *config.Config {
	t.Helper()
	if !strings.HasPrefix(lines, "state-dir") {
		lines += "; state-dir DIR/state"
	}
	lines = strings.NewReplacer("DIR", dir, ";", "\n").Replace("<mappingstorage a/>; <mappingstorage b/>;" + lines)
	return configtest.Load(t, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage main>\n"+lines+"\n</raidstorage>\n", nil)
}

// mirrorKeyNames returns the keys that a <raidstorage> accepts. A case in faultCases compares
// them with the parser's list, so no key can bypass the table.
func mirrorKeyNames() []string {
	return append(config.TableKeys(), "read-only", "cluster-mode", "fail-mode", "blob-dir", "shared-blob-dir")
}

func TestEveryMirrorKeyTakesEffect(t *testing.T) {
	t.Parallel()
	for _, key := range config.TableKeys() {
		if !slices.ContainsFunc(keyEffects(), func(k keyEffect) bool { return strings.HasPrefix(k.line, key+" ") }) {
			t.Errorf("keyEffects has no row for %s", key)
		}
	}
	for _, k := range keyEffects() {
		t.Run(strings.Fields(k.line)[0], func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			c := mirrorWith(t, dir, k.line)
			if got := strings.ReplaceAll(setting(t, c, configtest.Open(t, c), k.field), dir, "DIR"); got != k.want {
				t.Errorf("with %q, %s is %s, want %s", k.line, k.field, got, k.want)
			}
		})
	}
}

func TestScrubIsMonthlyWhileItsParsedIntervalStaysZero(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{"": "720h0m0s", "scrub-interval off": "0s"} {
		c := mirrorWith(t, t.TempDir(), line)
		if got, parsed := setting(t, c, configtest.Open(t, c), "Scrub.Interval"), configtest.MirrorOf(c).Scrub.Interval; got != want ||
			parsed != 0 {
			t.Errorf("with %q, the interval is %s and was parsed as %v, want %s and 0s", line, got, parsed, want)
		}
	}
}

func TestReloadAppliesOrRefusesEveryMirrorKey(t *testing.T) {
	t.Parallel()
	for _, k := range keyEffects() {
		key := strings.Fields(k.line)[0]
		t.Run(key, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			old := mirrorWith(t, dir, "")
			o := configtest.Open(t, old)
			current := func() string { return strings.ReplaceAll(setting(t, old, o, k.field), dir, "DIR") }
			if current() == k.want {
				t.Fatalf("%s is %s by default; test another value", k.field, k.want)
			}
			d, err := o.Reload(t.Context(), old, mirrorWith(t, dir, k.line), nil, false)
			switch {
			case err != nil && !slices.Equal(d.Fixed, []string{"storage main: changing " + key + " requires a restart"}):
				t.Errorf("Reload: %v", err)
			case err == nil && current() != k.want:
				t.Errorf("Reload reported %q, but %s is %s, want %s", d.Changes, k.field, current(), k.want)
			}
		})
	}
}

func TestReloadRefusesAChangedFieldThatHasNoKey(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	from, to := configtest.MirrorOf(mirrorWith(t, dir, "")), configtest.MirrorOf(mirrorWith(t, dir, "write-quorum 2; scrub-rate 2KB"))
	changes, fixed := config.CompareWithout("scrub-rate", from, to)
	if len(changes) != 1 || !slices.Equal(fixed, []string{"Scrub.BytesPerSecond"}) {
		t.Errorf("the changes are %q, and %q are refused", changes, fixed)
	}
}

func TestReloadReportsWhenALongerTimeoutNeedsARestart(t *testing.T) {
	t.Parallel()
	const client = "<zeoclient c>; server 127.0.0.1:8101; </zeoclient>"
	dir := t.TempDir()
	for _, c := range []struct {
		backend, host, line string
		want                bool
	}{
		{client, "", "vote-timeout 1h", true},
		{client, "", "vote-timeout 5s", false},
		{client, "", "read-timeout 20s", false},
		{"", "", "vote-timeout 1h", false},
		{"", "one", "vote-timeout 1h", true},
		{"", "one", "read-timeout 20s", true},
		{"", "one", "read-timeout 5s", false},
	} {
		from, to := mirrorWith(t, dir, c.backend), mirrorWith(t, dir, c.backend+";"+c.line)
		configtest.MirrorOf(from).Members[0].Host, configtest.MirrorOf(to).Members[0].Host = c.host, c.host
		if d := config.Diff(from, to); strings.HasSuffix(d.Changes[len(d.Changes)-1], "only after a restart") != c.want {
			t.Errorf("%+v: the changes are %q", c, d.Changes)
		}
	}
}

// changeEachField changes each field below v in turn, calls check with its path, and restores it.
func changeEachField(t *testing.T, path string, v reflect.Value, check func(path string)) {
	t.Helper()
	saved := reflect.New(v.Type()).Elem()
	saved.Set(v)
	defer v.Set(saved)
	switch k := v.Kind(); {
	case k == reflect.Struct:
		for f, field := range v.Fields() {
			if f.IsExported() {
				changeEachField(t, path+"."+f.Name, field, check)
			}
		}
		return
	case k == reflect.Interface:
		changeEachField(t, path, v.Elem().Elem(), check)
		return
	case k == reflect.Pointer && !v.IsNil():
		changeEachField(t, path, v.Elem(), check)
		return
	case k == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
	case k == reflect.Slice:
		for i := range v.Len() {
			changeEachField(t, path, v.Index(i), check)
		}
		v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
	case k == reflect.Func:
		return
	case k == reflect.Bool:
		v.SetBool(!v.Bool())
	case k == reflect.String:
		v.SetString(v.String() + "x")
	case v.CanInt():
		v.SetInt(v.Int() + 1)
	case v.CanUint():
		v.SetUint(v.Uint() + 1)
	case v.CanFloat():
		v.SetFloat(v.Float() + 1)
	default:
		t.Fatalf("cannot change %s, which is a %v", path, k)
	}
	check(path)
}

func TestReloadNoticesEveryFieldOfEverySection(t *testing.T) {
	t.Parallel()
	const file = `<zeo>
address 127.0.0.1:8100
</zeo>
<admin>
address 127.0.0.1:8180
</admin>
<eventlog>
<logfile>
path STDERR
</logfile>
</eventlog>
<site intranet>
database main main
</site>
<raidstorage main>
pack-schedule sun 03:00 UTC
pack-retention 7d
<filestorage a>
path $CONFIG_DIR/a.fs
ON
</filestorage>
<zeoclient b>
server 127.0.0.1:8101
ON
</zeoclient>
<backup c>
url $CONFIG_DIR/archive
</backup>
MORE
`
	const cluster = "</raidstorage>\n<cluster>\netcd http://127.0.0.1:2379\n<host one>\naddress 127.0.0.1:8200\n</host>\n</cluster>"
	const nested = "<raidstorage d>\n<mappingstorage e/>\n</raidstorage>\n</raidstorage>\n<filestorage f>\npath $CONFIG_DIR/f.fs\n</filestorage>"
	// These are no settings, are copies of others, or have no meaning for a served storage.
	exempt := []string{"Config.Path", "Config.Warnings", "Config.SharedAddress", ".Pos.", ".Force", ".UseUmask",
		"Config.Storages.Role", "Config.Storages.Bandwidth", "Members.Kind.PackSchedule", ".CacheLowered"}
	for _, r := range []*strings.Replacer{
		strings.NewReplacer("\nON", "", "MORE", nested), strings.NewReplacer("\nON", "\nhost one", "MORE", cluster),
	} {
		path := configtest.Write(t, map[string]string{"zeo.conf": r.Replace(file)})
		var both [2]*config.Config
		for i := range both {
			var err error
			if both[i], err = config.Load(path, configtest.Env(map[string]string{"HOST": "one"})); err != nil {
				t.Fatal(err)
			}
		}
		if d := config.Diff(both[0], both[1]); !configtest.IsEmpty(d) {
			t.Fatalf("a file differs from itself: %+v", d)
		}
		changeEachField(t, "Config", reflect.ValueOf(both[1]).Elem(), func(path string) {
			if slices.ContainsFunc(exempt, func(part string) bool { return strings.Contains(path, part) }) {
				return
			}
			if d := config.Diff(both[0], both[1]); configtest.IsEmpty(d) || slices.Contains(d.Changes, "order of backends") {
				t.Errorf("a reload ignores %s: %+v", path, d)
			}
		})
	}
}

func TestEveryServerSettingReachesTheZEOServer(t *testing.T) {
	t.Parallel()
	// The listeners and the daemon use these. EarlyVotes is documented to have no effect.
	elsewhere := []string{".Addresses", ".OwnAddressIn", ".TLS", ".ClientCertificates", ".Secrets", ".PIDFile", ".EarlyVotes"}
	var s config.Server
	unchanged := s.ZEO()
	changeEachField(t, "", reflect.ValueOf(&s).Elem(), func(path string) {
		if !slices.Contains(elsewhere, path) && reflect.DeepEqual(s.ZEO(), unchanged) {
			t.Errorf("Server.ZEO does not pass on Server%s", path)
		}
	})
}
