// Fileserver keeps files by name in a mirror, and serves them without authentication. docs/guide/library.md explains it.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/backup"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/kv"
	"github.com/zeoraid/raidstorage/metrics"
)

const address, dataDir = "127.0.0.1:8080", "fileserver-data"

func main() {
	create := flag.Bool("init", false, "create the directory "+dataDir+" and its archive, at the first start")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if *create {
		if _, err := archive.Init(ctx, archive.Dir(dataDir+"/backup"), archive.Options{}); err != nil {
			log.Fatal(err)
		}
	}
	s, err := open(ctx, dataDir)
	if err != nil {
		log.Fatal(err)
	}
	server := &http.Server{Addr: address, Handler: s.routes(), ReadHeaderTimeout: time.Minute}
	context.AfterFunc(ctx, func() { server.Close() })
	served := server.ListenAndServe()
	if err := s.mirror.Close(); err != nil || !errors.Is(served, http.ErrServerClosed) { // Close completes the backup
		log.Fatal(errors.Join(served, err))
	}
}

// service keeps each file under its name in one bucket. The value is the content type, and the blob the contents.
type service struct {
	mirror    *raidstorage.Mirror
	archivers map[string]*archive.Archiver
	retention time.Duration // of the history
}

func open(ctx context.Context, dir string) (service, error) {
	archiver, err := archive.NewArchiver(archive.Dir(dir+"/backup"), archive.Config{Logger: slog.Default()})
	if err != nil {
		return service{}, err
	}
	archivers := map[string]*archive.Archiver{"local": archiver}
	mirror, err := backup.Open(ctx, raidstorage.Config{StateDir: dir + "/state", Backends: []raidstorage.Backend{
		filestorage.Backend("one", dir+"/one.fs", filestorage.Options{BlobDir: dir + "/one.blobs"}),
		filestorage.Backend("two", dir+"/two.fs", filestorage.Options{BlobDir: dir + "/two.blobs"}),
	}, Logger: slog.Default()}, archivers)
	return service{mirror, archivers, 30 * 24 * time.Hour}, err
}

func (s service) routes() http.Handler {
	registry, mux := prometheus.NewRegistry(), http.NewServeMux()
	registry.MustRegister(metrics.NewCollector(s.mirror, s.archivers))
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	mux.Handle("PUT /files/{name...}", handler(s.upload))
	mux.Handle("GET /files/{name...}", handler(s.download))
	mux.Handle("DELETE /files/{name...}", handler(s.remove))
	mux.Handle("GET /history/{name...}", handler(s.history))
	mux.Handle("GET /changes", handler(s.changes))
	mux.Handle("POST /pack", handler(s.pack))
	return mux
}

type handler func(http.ResponseWriter, *http.Request) error

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch err := h(w, r); {
	case err == nil:
	case w.Header().Get("Content-Type") != "": // the body has begun, and must not look complete
		panic(http.ErrAbortHandler)
	case errors.Is(err, raidstorage.ErrNotFound):
		http.Error(w, err.Error(), http.StatusNotFound)
	case errors.As(err, new(*raidstorage.InvalidError)), errors.As(err, new(*raidstorage.ReadConflictError)):
		http.Error(w, err.Error(), http.StatusBadRequest)
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

// inBucket adapts fn to View and Transact.
func inBucket(fn func(*kv.Bucket) error) func(*raidstorage.Tx) error {
	return func(tx *raidstorage.Tx) error {
		files, err := kv.Open(tx, "files")
		if err != nil {
			return err
		}
		return fn(files)
	}
}

func (s service) upload(w http.ResponseWriter, r *http.Request) error {
	body, err := raidstorage.Spool(r.Context(), s.mirror, http.MaxBytesReader(w, r.Body, 1<<30))
	if err != nil {
		return err
	}
	defer body.Close()
	tid, err := raidstorage.Transact(r.Context(), s.mirror, raidstorage.Meta{}, inBucket(func(files *kv.Bucket) error {
		return files.PutBlob(r.PathValue("name"), []byte(r.Header.Get("Content-Type")), body, body.Size())
	}))
	if err == nil {
		w.Header().Set("ETag", `"`+tid.String()+`"`)
	}
	return err
}

func (s service) download(w http.ResponseWriter, r *http.Request) error {
	name := r.PathValue("name")
	send := inBucket(func(files *kv.Bucket) error {
		blob, err := files.OpenBlob(name)
		if err != nil {
			return err
		}
		defer blob.Close()
		info, statErr := files.Stat(name)
		contentType, getErr := files.Get(name)
		if err := cmp.Or(statErr, getErr); err != nil {
			return err
		}
		w.Header().Set("ETag", `"`+info.TID.String()+`"`)
		w.Header().Set("Content-Type", cmp.Or(string(contentType), "application/octet-stream"))
		http.ServeContent(w, r, name, info.TID.Time(), blob)
		return nil
	})
	if r.FormValue("at") == "" {
		return raidstorage.View(r.Context(), s.mirror, send)
	}
	at, err := raidstorage.ParseTID(r.FormValue("at"))
	if err != nil {
		return err
	}
	return raidstorage.ViewAt(r.Context(), s.mirror, at, send)
}

func (s service) remove(_ http.ResponseWriter, r *http.Request) error {
	remove := func(files *kv.Bucket) error { return files.Delete(r.PathValue("name")) }
	_, err := raidstorage.Transact(r.Context(), s.mirror, raidstorage.Meta{}, inBucket(remove))
	return err
}

func (s service) history(w http.ResponseWriter, r *http.Request) error {
	return raidstorage.View(r.Context(), s.mirror, inBucket(func(files *kv.Bucket) error {
		for info, err := range files.History(r.PathValue("name")) {
			if err != nil {
				return err
			}
			w.Header().Set("Content-Type", "text/plain")
			fmt.Fprintln(w, info.TID, info.TID.Time().Format(time.RFC3339))
		}
		return nil
	}))
}

func (s service) changes(w http.ResponseWriter, r *http.Request) error {
	after, err := raidstorage.ParseTID(r.FormValue("after"))
	if err != nil {
		return err
	}
	for txn, err := range raidstorage.Follow(r.Context(), s.mirror, after) {
		if err != nil {
			return err
		}
		names, err := kv.Changes(r.Context(), s.mirror, "files", txn)
		if err != nil {
			return err
		}
		w.Header().Set("Content-Type", "text/plain")
		fmt.Fprintf(w, "%v %q\n", txn.TID, names)
		http.NewResponseController(w).Flush() // a failure also ends the request's context
	}
	return nil
}

func (s service) pack(_ http.ResponseWriter, r *http.Request) error {
	through := raidstorage.TIDFromTime(time.Now().Add(-s.retention))
	return s.mirror.Pack(r.Context(), raidstorage.PackOptions{Through: through, GC: true})
}
