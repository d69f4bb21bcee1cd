// The part of the browser harness that runs in the page. A function throws a string if it should be tried again.
(() => {
  if (document.readyState !== "complete") throw "the page is still loading";
  const squeeze = (text) => (text ?? "").replace(/\s+/g, " ").trim();
  const isVisible = (element) => element.checkVisibility() && !element.closest("[aria-hidden=true]");
  const all = (root, selector) => [...root.querySelectorAll(selector)].filter(isVisible);
  const FIELDS = "input:not([type=hidden]), select, textarea";
  const CONTAINERS = "tr, li, fieldset, form, section, details, .card";

  function labelText(label) {
    const copy = label.cloneNode(true);
    copy.querySelectorAll("select, textarea").forEach((field) => field.remove());
    return copy.textContent;
  }

  function names(element) {
    const referenced = (element.getAttribute("aria-labelledby") ?? "").split(" ").map((id) => document.getElementById(id)?.textContent);
    const own = element.matches(FIELDS) ? [...element.labels].map(labelText) : [element.innerText];
    return [...own, element.getAttribute("aria-label"), referenced.join(" ")].map(squeeze).filter(Boolean);
  }

  // Containers with the text, smallest first; the whole page without a text.
  function scopes(text) {
    if (text === null) return [document.body];
    const found = all(document, CONTAINERS).filter((container) => squeeze(container.innerText).includes(squeeze(text)));
    return found.sort((a, b) => a.innerText.length - b.innerText.length);
  }

  // An exact name wins over a prefix, and that over a substring. Earlier selectors win over later ones.
  function find(scope, selectors, name) {
    const wanted = squeeze(name);
    for (const root of scopes(scope)) {
      const candidates = selectors.flatMap((selector) => all(root, selector));
      for (const fits of [(text) => text === wanted, (text) => text.startsWith(wanted), (text) => text.includes(wanted)]) {
        const found = candidates.find((element) => names(element).some(fits));
        if (found) return found;
      }
    }
    throw `nothing visible is called "${name}"`;
  }

  function enabled(element) {
    if (element.matches(":disabled")) throw "it is disabled";
    element.focus();
    return element;
  }

  return {
    field: (scope, label) => find(scope, [FIELDS], label),
    value: (scope, label) => find(scope, [`main :is(${FIELDS})`, FIELDS], label).value,
    link: (scope, text) => find(scope, ["a[href]"], text).href,

    text(scope) {
      const [root] = scopes(scope);
      if (!root) throw `nothing has the text "${scope}"`;
      return root.innerText;
    },

    fill(scope, label, text) {
      const field = enabled(find(scope, [`main :is(${FIELDS})`, FIELDS], label));
      if (field.nodeName === "SELECT") {
        const options = [...field.options];
        const option = options.find((one) => one.text === text || one.value === text) ?? options.find((one) => one.text.includes(text));
        if (!option) throw `the options are: ${options.map((one) => one.text).join(", ")}`;
        option.selected = true;
      } else {
        field.value = text;
      }
      this.watch();
      for (const kind of ["input", "change"]) field.dispatchEvent(new Event(kind, { bubbles: true }));
      return window.quireLeaving;
    },

    check(scope, label, checked) {
      const box = enabled(find(scope, ["input[type=checkbox], input[type=radio]"], label));
      this.watch();
      if (box.checked !== checked) box.click();
      return window.quireLeaving;
    },

    // Sets `quireLeaving` when a form or a link begins to load another page.
    watch() {
      window.quireLeaving = false;
      window.addEventListener("submit", (event) => { window.quireLeaving = !event.defaultPrevented; }, { once: true });
      window.addEventListener("click", ({ target }) => {
        const link = target.closest("a[href]:not([download], [target])");
        const isJump = link?.hash && link.href.split("#")[0] === location.href.split("#")[0];
        if (link && !isJump) window.quireLeaving = true;
      }, { once: true });
    },

    // Returns whether another page is being loaded.
    click(scope, text) {
      const element = enabled(find(scope, ["button", "summary", "main a[href]", "a[href]"], text));
      this.watch();
      element.click();
      return window.quireLeaving;
    },

    expand(scope, text) {
      const summary = find(scope, ["summary"], text);
      if (!summary.parentElement.open) summary.click();
    },

    async fetch(_, path) {
      const answer = await fetch(path);
      return [answer.status, [...new Uint8Array(await answer.arrayBuffer())]];
    },

    // Layout and accessibility faults at the present width.
    faults(_, width) {
      const describe = (element) => element.cloneNode(false).outerHTML.slice(0, 120);
      const faults = all(document, FIELDS).filter((field) => !names(field).length).map((field) => `no label: ${describe(field)}`);
      faults.push(...all(document, "button").filter((button) => !names(button).length).map((button) => `no name: ${describe(button)}`));
      if (document.documentElement.scrollWidth > width) {
        const wide = all(document.body, "*").filter((element) => element.getBoundingClientRect().right > width + 1 && !element.parentElement.closest(".scroll"));
        faults.push(`the page is ${document.documentElement.scrollWidth} px wide: ${wide.slice(0, 4).map(describe).join(" ")}`);
      }
      return faults;
    },
  };
})()
