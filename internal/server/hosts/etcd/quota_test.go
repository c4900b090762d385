package etcd_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
)

func TestQuotaWarning(t *testing.T) {
	t.Parallel()
	const gb = 1 << 30
	for name, test := range map[string]struct {
		used, quota int64 // quota is 0 if etcd does not report it
		errors      string
		want        string // "" for no warning
	}{
		"half empty":          {used: gb, want: ""},
		"more than half full": {used: gb + 1, want: "more than half of its 2.1 GB"},
		"usage above the default quota implies a larger quota": {used: 3 * gb, want: ""},
		"less than half of the reported quota":                 {used: 3 * gb, quota: 8 * gb, want: ""},
		"more than half of the reported quota":                 {used: 5 * gb, quota: 8 * gb, want: "more than half of its 8.6 GB"},
		"full":                                                 {used: 1, errors: `"memberID:4585334391872979488 alarm:NOSPACE "`, want: "rejects writes"},
		"an error unrelated to space":                          {used: 1, errors: `"etcdserver: no leader"`, want: ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				if r.URL.Path != "/v3/maintenance/status" {
					fmt.Fprint(w, "{}")
					return
				}
				quota := ""
				if test.quota > 0 {
					quota = fmt.Sprintf(`"dbSizeQuota":"%d",`, test.quota)
				}
				fmt.Fprintf(w, `{"version":"3.4.23","dbSize":"9000000000",%s"errors":[%s],"dbSizeInUse":"%d"}`, quota, test.errors, test.used)
			}))
			t.Cleanup(server.Close)
			s, err := etcd.New(etcd.Options{Endpoints: []string{server.URL}, Cluster: "main"})
			if err != nil {
				t.Fatal(err)
			}
			report, err := s.Warning(t.Context())
			got := report.Text
			if err != nil || (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
				t.Errorf("got %q, %v, want %q", got, err, test.want)
			}
		})
	}
}
