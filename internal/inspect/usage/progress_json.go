package usage

import (
	"encoding/json/jsontext"

	"github.com/zeoraid/raidstorage/internal/base/nanojson"
)

// MarshalJSONTo encodes durations as nanoseconds.
func (p *Progress) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, p) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (p *Progress) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, p) }
