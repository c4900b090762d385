package archive

import (
	"encoding/json/jsontext"

	"github.com/zeoraid/raidstorage/internal/base/nanojson"
)

// MarshalJSONTo encodes durations as nanoseconds.
func (s *Status) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, s) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (s *Status) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, s) }
