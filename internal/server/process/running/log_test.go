package running_test

import (
	"bytes"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func readLog(t testing.TB, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func TestLogsUseTheConfiguredDestinations(t *testing.T) {
	t.Parallel()
	var stdout, stderr bytes.Buffer
	path := filepath.Join(t.TempDir(), "log")
	logger, out, err := running.OpenLog(config.Log{Level: slog.LevelInfo, Files: []config.LogFile{
		{Path: "STDOUT", Level: slog.LevelWarn, JSON: true},
		{Path: path, Level: slog.LevelDebug},
	}}, nil, &stdout, &stderr)
	if err != nil {
		t.Fatal(err)
	}
	logger.Debug("debug")
	logger.Info("info")
	logger.Warn("warn", "err", "x")
	if err := out.Close(); err != nil {
		t.Fatal(err)
	}
	logger.Error("too late")
	if got := stdout.String(); strings.Contains(got, `"msg":"info"`) || !strings.Contains(got, `"level":"WARN","msg":"warn","err":"x"}`) {
		t.Errorf("STDOUT got %s", got)
	}
	if got := readLog(t, path); strings.Contains(got, "debug") || !strings.Contains(got, "level=INFO msg=info\n") || strings.Contains(got, "late") {
		t.Errorf("the file got %s", got)
	}
	if stderr.Len() != 0 {
		t.Errorf("STDERR got %s", stderr.String())
	}
	logger, _, err = running.OpenLog(config.Log{}, nil, &stdout, &stderr)
	if err != nil {
		t.Fatal(err)
	}
	logger.Info("default")
	if !strings.Contains(stderr.String(), "level=INFO msg=default") {
		t.Errorf("STDERR got %s", stderr.String())
	}
	bad := config.Log{Files: []config.LogFile{{Path: path}, {Path: filepath.Join(path, "x")}}}
	if _, _, err := running.OpenLog(bad, nil, &stdout, &stderr); err == nil {
		t.Error("a log below a file was opened")
	}
}

func TestLogsRotateAndReopen(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "log")
	if err := os.WriteFile(path, []byte("old\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg := config.Log{Files: []config.LogFile{{Path: path, MaxBytes: 50, OldFiles: 2}}}
	logger, out, err := running.OpenLog(cfg, nil, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"one", "two", "three"} { // each line is longer than 50 bytes
		logger.Info(text, "x", strings.Repeat("x", 50))
	}
	for suffix, want := range map[string]string{"": "msg=three ", ".1": "msg=two ", ".2": "msg=one "} {
		if got := readLog(t, path+suffix); !strings.Contains(got, want) || strings.Count(got, "\n") != 1 {
			t.Errorf("log%s is %s", suffix, got)
		}
	}
	if _, err := os.Stat(path + ".3"); !os.IsNotExist(err) {
		t.Errorf("log.3: %v", err)
	}
	if err := os.Rename(path, path+".moved"); err != nil {
		t.Fatal(err)
	}
	if err := out.Reopen(); err != nil {
		t.Fatal(err)
	}
	logger.Info("four")
	if got := readLog(t, path); !strings.Contains(got, "msg=four") {
		t.Errorf("after Reopen: %s", got)
	}
	if err := out.Close(); err != nil {
		t.Fatal(err)
	}
	if err := out.Close(); err != nil {
		t.Errorf("Close twice: %v", err)
	}
	if err := out.Reopen(); err == nil || err.Error() != fs.ErrClosed.Error() {
		t.Errorf("Reopen after Close: %v", err)
	}
}

// A server that has run out of file descriptors logs many errors, which must not rotate the
// existing logs away. The test is not parallel, because it prevents the process from opening files.
func TestFailedLogRotationKeepsTheOldLogs(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	logger, out, err := running.OpenLog(config.Log{Files: []config.LogFile{{Path: path, MaxBytes: 1000, OldFiles: 2}}}, nil, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	for _, text := range []string{"first", "second"} {
		logger.Info(text, "x", strings.Repeat("x", 1000))
	}
	withoutFiles(t, func() {
		for range 5 {
			logger.Warn("too many open files")
		}
	})
	text := ""
	for _, suffix := range []string{"", ".1", ".2"} {
		if part, err := os.ReadFile(path + suffix); err == nil {
			text += string(part)
		}
	}
	if !strings.Contains(text, "msg=first") || !strings.Contains(text, "msg=second") || strings.Count(text, "too many") != 5 {
		t.Errorf("the log has\n%s", text)
	}
}

// withoutFiles calls do while this process cannot open any file.
func withoutFiles(t *testing.T, do func()) {
	t.Helper()
	next, err := syscall.Open("/dev/null", syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	none := limit
	none.Cur = uint64(next)
	if err := syscall.Close(next); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &none); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
			t.Fatal(err)
		}
	}()
	do()
}

func TestTheLogGoesToSyslog(t *testing.T) {
	t.Parallel()
	path := filepath.Join(testutil.ShortDir(t), "log")
	c := configtest.Load(t, "<zeo>\naddress 1\n</zeo>\n<mappingstorage/>\n<eventlog>\nlevel debug\n<syslog>\naddress "+path+"\nfacility local3\nlevel info\n</syslog>\n</eventlog>\n", nil)
	logger, out, err := running.OpenLog(c.Log, nil, io.Discard, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	logger.Info("lost") // a missing syslog daemon does not prevent startup
	system, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer system.Close()
	if err := system.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	logger = logger.With("storage", "1")
	logger.Debug("not wanted")
	logger.Warn("a disk is full")
	logger.Error("the server stopped")
	for _, want := range []struct{ priority, text string }{
		{"<156>", `msg="a disk is full" storage=1`}, // local3 and warning
		{"<155>", `msg="the server stopped" storage=1`},
	} {
		line := make([]byte, 1000)
		n, err := system.Read(line)
		if got := string(line[:n]); err != nil || !strings.HasPrefix(got, want.priority) || !strings.Contains(got, want.text) {
			t.Errorf("%q (%v), want %v", got, err, want)
		}
	}
}
