package httpapi

import (
	"net/http"

	"github.com/ferrymq/ferrymq/internal/admin/view"
)

func whoami(c *call) error {
	id, err := c.conn.Identity(c.Context())
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, view.IdentityOf(id))
}
