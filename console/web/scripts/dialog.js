// Shows the form of an action, and its failure, in a dialog. The dialog is outside <main>, so that
// the refresh of a live page never touches it. Without scripts, each form is a page of its own.
(() => {
  "use strict";
  const dialog = document.createElement("dialog");
  dialog.setAttribute("aria-labelledby", "dialog-title");

  /**
   * @param {string} tag
   * @param {Record<string, string>} attributes
   * @param {...(Node | string)} children
   * @returns {HTMLElement}
   */
  function element(tag, attributes, ...children) {
    const e = document.createElement(tag);
    for (const [name, value] of Object.entries(attributes)) e.setAttribute(name, value);
    e.append(...children);
    return e;
  }

  /**
   * @param {string} title
   * @param {Element} content
   */
  function open(title, content) {
    dialog.replaceChildren(element("h2", {id: "dialog-title"}, title), content);
    if (!dialog.isConnected) document.body.append(dialog);
    if (!dialog.open) dialog.showModal();
    // Enter must not delete anything before the user has read the question.
    for (const selector of ["[aria-invalid]", ".field :invalid", ".field :is(input:not([type=hidden]), select, textarea)", ".cancel"]) {
      const first = dialog.querySelector(selector);
      if (first instanceof HTMLElement) {
        first.focus();
        break;
      }
    }
    dialog.querySelector("#failure")?.scrollIntoView({block: "nearest"});
  }

  /**
   * Shows a failure that has come without a form. A form that is open keeps its input.
   * @param {HTMLFormElement} form that was sent
   * @param {string} title
   * @param {string} text
   */
  function fail(form, title, text) {
    const banner = element("p", {id: "failure", class: "banner urgent", role: "alert"}, text);
    if (form.matches(".ask") && form.checkVisibility()) {
      form.querySelector("#failure")?.remove();
      form.querySelector(".content")?.prepend(banner);
      banner.scrollIntoView({block: "nearest"});
      return;
    }
    open(title, element("div", {class: "ask"}, element("div", {class: "content"}, banner),
      element("div", {class: "buttons"}, element("a", {class: "cancel", href: location.href}, "Close"))));
  }

  /**
   * @param {HTMLFormElement} form
   * @param {string} address
   * @param {boolean} posts
   * @param {string} title of a failure
   * @returns {Promise<boolean>} whether the browser goes to another page
   */
  async function send(form, address, posts, title) {
    const body = new URLSearchParams([...new FormData(form)].map(([name, value]) => [name, String(value)]));
    // @ts-ignore: the types of TypeScript 4 lack AbortSignal.timeout
    const signal = AbortSignal.timeout(20000);
    const answer = await (posts ? fetch(address, {method: "POST", body, signal}) : fetch(`${address}?${body}`, {signal}));
    if (answer.redirected) {
      location.assign(answer.url);
      return true;
    }
    const text = await answer.text();
    const page = new DOMParser().parseFromString(text, "text/html");
    const next = page.getElementById("ask");
    if (next) {
      open(page.querySelector("h1")?.textContent ?? title, next);
    } else if (answer.status === 401) {
      fail(form, title, "Your login has ended, so nothing was done. Log in again in another tab, and then repeat this.");
    } else {
      fail(form, title, page.getElementById("failure")?.textContent ?? text);
    }
    if (posts) document.dispatchEvent(new Event("page:read")); // a part of it may be done
    return false;
  }

  document.addEventListener("submit", async event => {
    const form = event.target, button = event.submitter;
    if (!(form instanceof HTMLFormElement)) return;
    const address = button?.getAttribute("formaction") ?? form.getAttribute("action") ?? "";
    if (!address.startsWith("/console/do/")) return;
    event.preventDefault();
    if (document.querySelector("form[aria-busy]")) return; // a double click must not publish twice
    const posts = (button?.getAttribute("formmethod") ?? form.getAttribute("method")) === "post";
    const title = button?.textContent?.replace("…", "") ?? "";
    form.setAttribute("aria-busy", "true");
    try {
      if (await send(form, address, posts, title)) return; // it stays busy until the next page is there
    } catch {
      fail(form, title, posts ? "The node does not answer. It is unknown whether this was done." : "The node does not answer.");
    }
    form.removeAttribute("aria-busy");
  });

  addEventListener("pageshow", ({persisted}) => {
    if (persisted && document.querySelector("form[aria-busy]")) location.reload(); // the user has gone back
  });

  dialog.addEventListener("click", event => {
    if (!(event.target instanceof Element && event.target.matches(".cancel"))) return;
    event.preventDefault();
    dialog.close();
  });
})();
