package main

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"
)

// fakeBucket serves the requests of a backup and a restore from memory. Package archive/s3 is tested
// with real servers.
type fakeBucket struct{ objects sync.Map }

func (b *fakeBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key, now := strings.TrimPrefix(r.URL.Path, "/bucket/"), time.Now().UTC()
	w.Header().Set("Last-Modified", now.Format(http.TimeFormat))
	switch data, found := b.objects.Load(key); {
	case !strings.Contains(r.Header.Get("Authorization"), "Credential=testkey/"):
		w.WriteHeader(http.StatusForbidden)
	case r.Method == http.MethodPut:
		body, _ := io.ReadAll(r.Body)
		b.objects.Store(key, body)
	case key == "":
		fmt.Fprint(w, "<ListBucketResult>")
		for key, data := range b.objects.Range {
			if strings.HasPrefix(key.(string), r.FormValue("prefix")) {
				fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>%s</LastModified></Contents>", key, len(data.([]byte)), now.Format(time.RFC3339))
			}
		}
		fmt.Fprint(w, "</ListBucketResult>")
	case found:
		w.Write(data.([]byte))
	default:
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, "<Error><Code>NoSuchKey</Code></Error>")
	}
}
