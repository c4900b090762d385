package config

import (
	"encoding/json/jsontext"

	"github.com/zeoraid/raidstorage/internal/base/nanojson"
)

// MarshalJSONTo encodes durations as nanoseconds.
func (s *BackupStatus) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, s) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (s *BackupStatus) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, s)
}
