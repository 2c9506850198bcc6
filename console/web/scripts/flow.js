// A flow that is larger than its frame shows the chosen queue, or the worst badge, until the user scrolls it.
(() => {
  "use strict";

  let shown = "0 0";

  function reveal() {
    const flow = document.getElementById("flow");
    if (!flow) return; // an update may bring it
    const position = () => `${flow.scrollLeft} ${flow.scrollTop}`;
    if (position() !== shown) return;
    const marked = [".focus", ".marked.urgent", ".marked.blocked", ".letters", ".marked"].map(kind => flow.querySelector(`.box${kind}`)).find(Boolean);
    const boxes = marked ? [marked] : [...flow.querySelectorAll(".box")];
    const [box] = boxes.map(x => x.getBoundingClientRect()).sort((a, b) => a.left - b.left);
    if (!box) return;
    const frame = flow.getBoundingClientRect();
    flow.scrollLeft += box.left - frame.left - (flow.clientWidth - box.width) / 2;
    flow.scrollTop += box.top - frame.top - (flow.clientHeight - box.height) / 2;
    shown = position();
  }

  document.addEventListener("page:updated", reveal);
  reveal();
})();
