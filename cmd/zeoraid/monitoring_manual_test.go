//go:build long && linux

package main

import (
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestMonitoringManual(t *testing.T) {
	e := newExampleServer(t)
	e.follow(manual.Find(t, "guide/monitoring.md", "| cat"), exitClean)

	examples, err := filepath.Abs("../../monitoring")
	testutil.Must(t, err)
	e.replace = []string{"/usr/share/doc/zeoraid/monitoring", examples}
	e.program("sendmail", "cat >'"+e.root+"/mail'")
	e.program("chmod", "") // there is no /etc/msmtprc
	e.program("systemctl", "")
	e.follow(manual.Find(t, "guide/monitoring.md", "ZEORAID_TEXT=test"), exitClean)
	if mail := readText(t, e.root+"/mail"); !strings.Contains(mail, "Subject: zeoraid: test\n") {
		t.Errorf("the test mail:\n%s", mail)
	}
	e.add(manual.Find(t, "guide/monitoring.md", "on-event /usr"))
	e.follow(manual.Find(t, "guide/monitoring.md", "zeoraid reload"), exitClean)

	e.stop()
	e.edit(e.root+"/control", "127.0.0.1:0")
	e.start()
	scrape := manual.Find(t, "guide/monitoring.md", "curl") // the tests do not require curl
	response, err := http.Get(e.admin + regexp.MustCompile(`:8180(\S+)`).FindStringSubmatch(scrape.Text)[1])
	testutil.Must(t, err)
	metrics, err := io.ReadAll(response.Body)
	testutil.Must(t, err, response.Body.Close())
	scrape.Check(string(metrics))
}
