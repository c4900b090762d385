//go:build interop

package main

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// monitoringFiles is the folder of the files for Prometheus and Grafana.
const monitoringFiles = "../../monitoring"

// prometheusTools returns the folder of prometheus and promtool.
func prometheusTools(t *testing.T) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "../../.ci/prometheus")
	var errs strings.Builder
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("there is no promtool, and it cannot be had: put prometheus and promtool into the PATH (%v)\n%s", err, &errs)
	}
	return strings.TrimSpace(string(out))
}

func TestAlertRules(t *testing.T) {
	t.Parallel()
	promtool := filepath.Join(prometheusTools(t), "promtool")
	for _, args := range [][]string{{"check", "rules", "alerts.yml"}, {"test", "rules", "alerts_test.yml"}} {
		cmd := exec.CommandContext(t.Context(), promtool, args...)
		cmd.Dir = monitoringFiles
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %v: %v\n%s", args, err, out)
		}
	}
	// Each alert has a test that makes it fire.
	rules, tests := monitoringFile(t, "alerts.yml"), monitoringFile(t, "alerts_test.yml")
	alerts := regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(rules, -1)
	if len(alerts) < 5 {
		t.Errorf("there are %d alerts", len(alerts))
	}
	for _, a := range alerts {
		if !strings.Contains(tests, "- alertname: "+a[1]+"\n") {
			t.Errorf("%s has no test", a[1])
		}
	}
}

func monitoringFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(monitoringFiles, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// queries returns the dashboard's queries, and every selector of the alerts.
func queries(t *testing.T) (all []string) {
	t.Helper()
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	if err := json.Unmarshal([]byte(monitoringFile(t, "dashboard.json")), &dashboard); err != nil {
		t.Fatal(err)
	}
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			all = append(all, strings.NewReplacer("$instance", ".*", "$__rate_interval", "10s").Replace(target.Expr))
		}
	}
	if len(all) < 10 {
		t.Fatalf("the dashboard has %d queries", len(all))
	}
	for _, rule := range regexp.MustCompile(`expr: .*`).FindAllString(monitoringFile(t, "alerts.yml"), -1) {
		all = append(all, regexp.MustCompile(`(zeoraid_\w+|\bup\b)(\{[^}]*\})?`).FindAllString(rule, -1)...)
	}
	return all
}

// A Prometheus that scrapes a server and the hosts of a cluster has data for every query of the
// dashboard and for every alert.
func TestPrometheusFindsWhatTheFilesAskFor(t *testing.T) {
	dir := t.TempDir()
	conf := "<zeo>\n address 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n state-dir " + dir + "/state\n scrub-interval 1h\n read-policy least-latency\n"
	for _, member := range []string{"a", "b", "c\n role async"} {
		name, role, _ := strings.Cut(member, "\n")
		conf += fmt.Sprintf(" <filestorage %s>\n path %s/%[1]s.fs\n blob-dir %[2]s/%[1]s\n%[3]s\n </filestorage>\n", name, dir, role)
	}
	write(t, filepath.Join(dir, "zeo.conf"), conf+" pack-schedule sun 03:00 UTC\n pack-retention 7d\n <backup missing>\n url "+dir+"/archive\n </backup>\n</raidstorage>\n")
	s, end := startServer(t, "serve", "-config", filepath.Join(dir, "zeo.conf"), "-admin", "127.0.0.1:0")
	defer end()
	tid := commitOne(t, s.zeo, 1)
	for range 3 { // the read policy measures their latency
		if _, err := client(t, s.zeo).LoadBefore(t.Context(), 1, tid+1); err != nil {
			t.Fatal(err)
		}
	}
	hosts := newSite(t, 44)
	for _, name := range []string{"one", "two"} {
		hosts.start(name, nil).awaitLine("zeoraid: host " + name + ": members ")
	}
	address := prometheus(t, dir, strings.TrimPrefix(s.admin, "http://"), hosts.ports["one admin"], hosts.ports["two admin"])
	for _, query := range queries(t) {
		for start := time.Now(); ; <-time.After(100 * time.Millisecond) {
			n, problem := ask(t, address, query)
			if n > 0 {
				break
			}
			if time.Since(start) > 30*time.Second || strings.Contains(problem, "bad_data") {
				t.Errorf("there is no answer to %s: %s", query, problem)
				break
			}
		}
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// prometheus starts a Prometheus that scrapes the targets until the test ends, and returns its
// address.
func prometheus(t *testing.T, dir string, targets ...string) (address string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address = l.Addr().String()
	l.Close()
	rules, err := filepath.Abs(filepath.Join(monitoringFiles, "alerts.yml"))
	if err != nil {
		t.Fatal(err)
	}
	write(t, filepath.Join(dir, "prometheus.yml"), fmt.Sprintf("global: {scrape_interval: 1s}\nrule_files: [%q]\nscrape_configs:\n"+
		"  - {job_name: zeoraid, static_configs: [{targets: [%s]}]}\n", rules, strings.Join(targets, ", ")))
	cmd := exec.CommandContext(t.Context(), filepath.Join(prometheusTools(t), "prometheus"), "--config.file="+filepath.Join(dir, "prometheus.yml"),
		"--storage.tsdb.path="+filepath.Join(dir, "tsdb"), "--web.listen-address="+address)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	return address
}

// ask returns the number of series that match a query, and the reason if there are none.
func ask(t *testing.T, address, query string) (n int, problem string) {
	t.Helper()
	r, err := http.Get("http://" + address + "/api/v1/query?query=" + url.QueryEscape(query))
	if err != nil {
		return 0, err.Error() // it is still starting
	}
	defer r.Body.Close()
	var answer struct {
		ErrorType, Error string
		Data             struct{ Result []any }
	}
	if err := json.NewDecoder(r.Body).Decode(&answer); err != nil {
		return 0, err.Error()
	}
	return len(answer.Data.Result), answer.ErrorType + " " + answer.Error
}
