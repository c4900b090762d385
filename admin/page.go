package admin

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"html/template"
	"io/fs"
	"net/http"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

//go:embed page
var pageFiles embed.FS

// assets holds the template and the static files of the status page.
type assets struct {
	page  *template.Template
	files map[string][]byte // by base name
	build string            // a hash of the files, which changes with the version
}

func newAssets() (*assets, error) {
	a := &assets{files: make(map[string][]byte)}
	entries, err := fs.ReadDir(pageFiles, "page")
	if err != nil {
		return nil, err
	}
	sum := sha256.New()
	for _, e := range entries {
		b, err := fs.ReadFile(pageFiles, "page/"+e.Name())
		if err != nil {
			return nil, err
		}
		a.files[e.Name()] = b
		sum.Write(b)
	}
	a.build = hex.EncodeToString(sum.Sum(nil)[:6])
	a.page, err = template.New("page").Funcs(template.FuncMap{
		"plain":    plain,
		"size":     plaintext.Size,
		"coverage": present.Coverage,
		"grouped":  groupDigits,
		"plural":   plural,
		"rate":     present.Rate,
		"duration": func(d storage.Duration) string { return present.Duration(time.Duration(d)) },
		"left":     present.Left,
		"oid":      present.OID,
		"trim":     strings.TrimSpace,
		"split":    strings.SplitAfter,
		"tidTime":  TID.time,
		"lines":    func(s []string) string { return strings.Join(s, "\n") },
		"sentence": sentence,
		"pair":     func(a, b string) []string { return []string{a, b} },
		"sum":      func(a, b int64) int64 { return a + b },
	}).Parse(string(a.files["page.html"]) + string(a.files["views.html"]))
	delete(a.files, "page.html") // templates are not served as files
	delete(a.files, "views.html")
	return a, err
}

// servePage renders the status page.
func (s *Server) servePage(w http.ResponseWriter, r *http.Request) {
	s.startRecording() // in case only Handler is used
	var b bytes.Buffer
	if err := s.assets.page.Execute(&b, s.view(r)); err != nil {
		s.cfg.Logger.Error("rendering the status page failed", "err", err)
		http.Error(w, "cannot render the status page; /status returns the same information as JSON", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Write(b.Bytes()) // an error means that the client has disconnected
}

func (s *Server) serveAsset(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("file")
	b, ok := s.assets.files[name]
	if !ok {
		http.NotFound(w, r)
		return
	}
	http.ServeContent(w, r, name, s.started, bytes.NewReader(b))
}

// viewContext holds what the view of a mirror needs besides its status.
type viewContext struct {
	now      time.Time
	access   access
	target   cmdline.Target         // of suggested commands
	verdict  *Report                // the last conclusive verification, or nil
	hosts    map[string]ClusterHost // by backend name; nil outside a cluster
	diverged map[string]storage.TID // backends with transactions that the others lack
	blocked  blockage
}

// accessFor returns what the page may offer to the sender of r. Without a token, the page is
// read-only for other machines, whose users need not be operators.
func (s *Server) accessFor(r *http.Request) access {
	switch {
	case s.cfg.Token != "":
		return accessToken
	case isRestricted(r) && !s.isUnauthorized(r):
		return accessOpen
	}
	return accessReadOnly
}
