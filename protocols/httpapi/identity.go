package httpapi

import (
	"net/http"
	"time"

	"github.com/ferrymq/ferrymq/internal/admin/view"
)

func whoami(c *call) error {
	id, err := c.conn.Identity(c.Context())
	if err != nil {
		return err
	}
	if end := c.Identity().Expires; end != 0 { // the shared connection may have a later JWT
		id.TokenExpires = time.Unix(end, 0)
	}
	return c.answer(http.StatusOK, view.IdentityOf(id))
}
