// Live pages are read again every five seconds. Only what differs is changed, so that the focus,
// a selection and half-written input stay. Without scripts, every page still works.
//
// The event "page:read" asks to read the address of the page now. "page:updated" follows each change.
// An element with the attribute data-keep belongs to a script or to the user, and is not changed.
(() => {
  "use strict";
  const every = 5000;

  /** @type {(node: Node) => string} */
  const idOf = node => (node instanceof Element ? node.getAttribute("id") || "" : "");

  /** @type {(a: Node, b: Node) => boolean} */
  const same = (a, b) => a.nodeName === b.nodeName && idOf(a) === idOf(b);

  /**
   * Makes a node like another.
   * @param {Node} have
   * @param {Node} want
   */
  function update(have, want) {
    if (have.isEqualNode(want)) return;
    if (!(have instanceof Element && want instanceof Element)) {
      have.nodeValue = want.nodeValue;
      return;
    }
    if (have.matches("[data-keep], form:focus-within")) return;
    if (have.matches("details, dialog")) want.toggleAttribute("open", have.hasAttribute("open"));
    for (const a of [...have.attributes]) if (!want.hasAttribute(a.name)) have.removeAttribute(a.name);
    for (const a of want.attributes) if (have.getAttribute(a.name) !== a.value) have.setAttribute(a.name, a.value);
    updateChildren(have, want);
  }

  /**
   * Makes the children of old like those of next. A child with an ID is moved, not made again.
   * @param {Element} old
   * @param {Element} next
   */
  function updateChildren(old, next) {
    const byID = new Map([...old.children].filter(idOf).map(e => [idOf(e), e]));
    let at = old.firstChild;
    for (const want of [...next.childNodes]) {
      const have = idOf(want) ? byID.get(idOf(want)) : at;
      if (!have || !same(have, want)) {
        old.insertBefore(want, at);
        continue;
      }
      if (have !== at) old.insertBefore(have, at);
      at = have.nextSibling;
      update(have, want);
    }
    while (at) {
      const gone = at;
      at = at.nextSibling;
      gone.remove();
    }
  }

  /** @param {Document} next */
  function show(next) {
    const focus = document.activeElement;
    for (const id of ["main", "where"]) {
      const have = document.getElementById(id), want = next.getElementById(id);
      if (!have || !want) throw new Error("the answer is no page of the console");
      updateChildren(have, want);
    }
    if (focus !== document.activeElement && focus instanceof HTMLElement) focus.focus({preventScroll: true}); // its row was moved
    document.dispatchEvent(new Event("page:updated"));
  }

  let reads = 0;
  async function read() {
    const number = ++reads;
    let lost = false;
    try {
      // @ts-ignore: the types of TypeScript 4 lack AbortSignal.timeout
      const answer = await fetch(location.href, {signal: AbortSignal.timeout(10000)});
      if (answer.status === 401) { // the login has ended
        location.reload();
        return;
      }
      const text = await answer.text();
      if (number !== reads) return; // a later answer may have overtaken this one
      show(new DOMParser().parseFromString(text, "text/html"));
    } catch {
      lost = true;
    }
    document.getElementById("lost")?.toggleAttribute("hidden", !lost);
  }

  async function refresh() {
    if (!document.hidden && document.querySelector("main[data-live]")) await read();
    setTimeout(refresh, every);
  }

  // A link with data-view changes only how the page is shown, so it keeps the scroll position and the focus.
  document.addEventListener("click", event => {
    const link = event.target instanceof Element && event.target.closest("a[data-view]");
    if (!(link instanceof HTMLAnchorElement) || event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    history.replaceState(null, "", link.href);
    read();
  });

  document.addEventListener("page:read", read);
  setTimeout(refresh, every);
})();
