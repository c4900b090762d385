//go:build long

package running_test

import (
	"bufio"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestLogFileThatHangsAtTheStartIsUsedOnceItOpens(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "log")
	if err := syscall.Mkfifo(path, 0o600); err != nil { // opening it waits for a reader
		t.Fatal(err)
	}
	var stderr testutil.Buffer
	logger, output, err := running.OpenLog(config.Log{Files: []config.LogFile{{Path: path}}}, nil, &stderr, &stderr)
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	logger.Info("early")
	testutil.Eventually(t, time.Minute, time.Millisecond, "the message on standard error", func() bool { return strings.Contains(stderr.String(), "msg=early") })
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	testutil.Eventually(t, time.Minute, time.Millisecond, "a message in the file", func() bool {
		logger.Info("late")
		_ = file.SetReadDeadline(time.Now().Add(time.Second))
		line, _ := bufio.NewReader(file).ReadString('\n')
		return strings.Contains(line, "msg=late")
	})
}
