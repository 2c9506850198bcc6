// A chart shows the values under the pointer or a finger. With the focus, the arrow keys, Home and End
// move through its points.
(() => {
  "use strict";
  /** @typedef {{x: number, unix?: number, after?: string, values: string[]}} Reading see package chart */

  /** @type {{plot: HTMLElement, x: number} | null} the place that is read; x is from 0 to 1 */
  let shown = null;

  const clock = new Intl.DateTimeFormat(undefined, {hour: "2-digit", minute: "2-digit", second: "2-digit", timeZoneName: "short"});

  /** @type {(event: Event) => HTMLElement | null} */
  const plotOf = ({target}) => (target instanceof Element ? target.closest(".plot") : null);

  /** @type {(plot: HTMLElement) => Reading[]} */
  const readingsOf = plot => JSON.parse(plot.dataset.points || "[]");

  /** @type {(all: Reading[], x: number) => number} */
  const nearest = (all, x) => all.reduce((best, r, i) => (Math.abs(r.x - x) < Math.abs(all[best].x - x) ? i : best), 0);

  function hide() {
    for (const part of shown?.plot.querySelectorAll(".pointer, output") ?? []) part.setAttribute("hidden", "");
    shown = null;
  }

  /**
   * @param {HTMLElement} plot
   * @param {number} x
   */
  function show(plot, x) {
    if (shown?.plot !== plot) hide();
    const all = readingsOf(plot), reading = all[nearest(all, x)];
    const pointer = plot.querySelector(".pointer"), output = plot.querySelector("output");
    if (!reading || !(pointer instanceof HTMLElement) || !output) return;
    shown = {plot, x};
    const when = document.createElement("small");
    when.textContent = reading.after ?? clock.format(1000 * (reading.unix ?? 0));
    output.replaceChildren(when, reading.values.join("\n"));
    pointer.hidden = output.hidden = false;
    const at = reading.x * plot.clientWidth, gap = 8;
    const left = reading.x > 0.5 ? at - gap - output.offsetWidth : at + gap;
    pointer.style.left = `${at}px`;
    output.style.left = `${Math.max(0, Math.min(left, plot.clientWidth - output.offsetWidth))}px`;
  }

  /** @param {PointerEvent} event */
  function point(event) {
    const plot = plotOf(event);
    if (plot) {
      const box = plot.getBoundingClientRect();
      show(plot, (event.clientX - box.left) / box.width);
    } else if (event.type === "pointerdown" || !shown?.plot.matches(":focus-visible")) {
      hide();
    }
  }

  /** @param {KeyboardEvent} event */
  function press(event) {
    const plot = plotOf(event);
    if (!plot) return;
    if (event.key === "Escape") hide();
    const all = readingsOf(plot), at = nearest(all, shown?.x ?? 1);
    const to = new Map([["ArrowLeft", at - 1], ["ArrowRight", at + 1], ["Home", 0], ["End", all.length - 1]]).get(event.key);
    if (to === undefined) return;
    event.preventDefault();
    if (all[to]) show(plot, all[to].x);
  }

  document.addEventListener("pointermove", point);
  document.addEventListener("pointerdown", point);
  document.addEventListener("keydown", press);
  document.addEventListener("focusin", event => {
    const plot = plotOf(event);
    if (plot && shown?.plot !== plot) show(plot, 1);
  });
  document.addEventListener("focusout", event => {
    if (plotOf(event) === shown?.plot) hide();
  });
  document.addEventListener("page:updated", () => {
    if (shown) show(shown.plot, shown.x);
  });
})();
