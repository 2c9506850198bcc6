// Functions that browser_test.go calls in a page. They return lists of strings.

const nameOf = e => `${e.tagName} ${e.id} ${(e.innerText || e.name || "").slice(0, 40)}`;
const visible = e => e.checkVisibility({visibilityProperty: true}) && e.getBoundingClientRect().width > 0;

// Chromium returns colors as "rgb(…)" or "rgba(…)".
const parse = color => color.match(/[\d.]+/g).map(Number);
const luminance = color => {
  const [r, g, b] = parse(color).map(v => v / 255).map(v => v <= 0.04045 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4);
  return 0.2126 * r + 0.7152 * g + 0.0722 * b;
};
const background = e => {
  for (; e; e = e.parentElement) {
    const color = getComputedStyle(e).backgroundColor;
    if (parse(color)[3] !== 0) return color;
  }
  return "rgb(255, 255, 255)";
};

function scheme() {
  return luminance(background(document.body)) < 0.2 ? "dark" : "light";
}

// tooWide returns a text if the page scrolls sideways, with the elements that cause it.
function tooWide() {
  const page = document.documentElement;
  if (page.scrollWidth <= innerWidth) return [];
  const wide = [...document.querySelectorAll("main *, header *")].filter(e => !e.closest(".scroll, pre, .command") && e.getBoundingClientRect().right > innerWidth);
  return [`the page is ${page.scrollWidth} pixels wide`, ...wide.slice(0, 5).map(nameOf)];
}

// hardToRead returns the texts with a contrast below 4.5 (WCAG 2, AA).
function hardToRead() {
  const hasText = e => [...e.childNodes].some(n => n.nodeType === Node.TEXT_NODE && n.nodeValue.trim());
  return [...document.body.querySelectorAll("*")].filter(e => hasText(e) && visible(e) && !e.closest("svg")).flatMap(e => {
    const [a, b] = [luminance(getComputedStyle(e).color), luminance(background(e))];
    const contrast = (Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05);
    return contrast < 4.5 ? [`${nameOf(e)}: ${contrast.toFixed(1)}`] : [];
  });
}

const reached = new Set(), plain = new Set();

function watchFocus() {
  document.addEventListener("focusin", e => {
    reached.add(e.target);
    if (getComputedStyle(e.target).outlineStyle === "none") plain.add(e.target);
  });
}

// notReached returns the links, buttons and fields that never had the focus.
function notReached() {
  return [...document.querySelectorAll("a[href], button, input, select, textarea, summary, [tabindex]")]
    .filter(e => visible(e) && !e.disabled && !reached.has(e)).map(nameOf);
}

function withoutOutline() {
  return [...plain].map(nameOf);
}

// chartPoints returns the points of the first chart.
function chartPoints() {
  return document.querySelector("#charts path.line")?.getAttribute("d").split(/[ML]/).slice(1) ?? [];
}

const every = selector => [...document.querySelectorAll(selector)];

function texts(selector) {
  return every(selector).map(e => e.innerText);
}

// column returns the cells below a heading of the table in an element.
function column(selector, title) {
  const head = every(`${selector} thead th`).find(th => th.innerText === title);
  return texts(`${selector} tbody tr > :nth-child(${head.cellIndex + 1})`);
}

// withoutSorting returns the headings of columns that do not sort. A timeline has only one order.
function withoutSorting() {
  return every("thead th").filter(th => th.innerText && !th.closest("#timeline") && !th.querySelector("a[href*='sort=']")).map(nameOf);
}

// beyondTheEdge returns the elements that the user would have to scroll sideways for.
function beyondTheEdge(selector) {
  return every(selector).filter(e => e.getBoundingClientRect().right > innerWidth).map(nameOf);
}

// outOfSight returns the elements that are cut off, or not on the first screen.
function outOfSight(selector) {
  const hidden = e => !visible(e) || e.getBoundingClientRect().bottom > innerHeight || e.scrollWidth > e.clientWidth + 1;
  return [...every(selector).filter(hidden).map(nameOf), ...beyondTheEdge(selector)];
}

// placeIn returns x and y of a place at half the height of an element, and at a part of its width.
function placeIn(selector, part) {
  const box = document.querySelector(selector).getBoundingClientRect();
  return [box.left + part * (box.width - 1), box.top + box.height / 2].map(String);
}
