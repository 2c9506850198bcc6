package console

import (
	"bytes"
	"cmp"
	"errors"
	"net/http"
	"net/url"
	"strings"

	"github.com/ferrymq/ferrymq/transport/access"
)

// view is a page before it is written.
type view struct {
	Page     string // name of its template
	Title    string
	Live     bool // the browser reads it again every few seconds
	Data     any
	Nav      string
	Node     string
	Leader   string
	Sharded  bool
	User     string // "" if the console has no login
	Login    bool   // the user can log in
	Logout   bool
	Write    bool   // the page shows its forms
	ReadOnly bool   // the console changes nothing, for any user
	Done     string // result of the last action
	Failure  string
	Old      string // why the values are old
}

var errNoPage = errors.New("there is no such page")

// show writes a page, or an error in place of its content.
func (c *caller) show(w http.ResponseWriter, r *http.Request, v view, err error) {
	status := http.StatusOK
	if err != nil {
		status, v = statusOf(err), failureView(r, err)
	}
	o := &c.console.o
	v.Write, v.ReadOnly = v.Write && o.Write, !o.Write
	v.Done, v.Old = cmp.Or(v.Done, r.URL.Query().Get("done")), c.sampler.old()
	v.Node, v.Leader, v.Sharded = c.sampler.nodes()
	if c.principal.User == access.AnonymousUser {
		v.Login = o.Users.Rules().Revision() > 0
	} else {
		v.User, v.Logout = c.principal.User, !loginOf(r).IsZero()
	}
	c.console.write(w, r, status, v)
}

func failureView(r *http.Request, err error) view {
	// A refused page is not read again, because each refusal goes into the audit log.
	live := r.Method == http.MethodGet && statusOf(err) != http.StatusForbidden
	return view{Page: "failure", Title: "This page cannot be shown", Failure: shown(err.Error()), Live: live}
}

func (c *Console) write(w http.ResponseWriter, r *http.Request, status int, v view) {
	v.Nav = nav(r.URL.Path)
	var b bytes.Buffer
	if err := c.pages[v.Page].ExecuteTemplate(&b, "layout.html", v); err != nil {
		c.o.Logger.Error("console", "page", r.URL.Path, "err", err)
		http.Error(w, "The page could not be written. The log of the node says why.", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = b.WriteTo(w) // the browser may be gone
}

func nav(path string) string {
	first, _, _ := strings.Cut(strings.TrimPrefix(path, Path), "/")
	return first
}

func pathOf(name string) string     { return url.PathEscape(name) }
func queuePath(queue string) string { return Path + "queues/" + pathOf(queue) }
func messagePath(queue, id string) string {
	return Path + "messages/" + id + "?queue=" + url.QueryEscape(queue)
}
