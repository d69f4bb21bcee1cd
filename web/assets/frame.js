// The header: `/` moves the focus to its search, and Escape leaves it.
document.addEventListener("keydown", (event) => {
  const search = document.getElementById("header-search");
  if (event.key === "Escape" && event.target === search) search.blur();
  const isTyping = event.target.closest?.("input:not([type=checkbox], [type=radio]), select, textarea");
  if (!search || event.key !== "/" || isTyping || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  search.focus();
  search.select();
});

// Suggestions below the header's search. They are the first results of the page that the search would open, so they show
// nothing that the user may not see.
(() => {
  const search = document.getElementById("header-search");
  if (!search) return;
  const MAX_SUGGESTIONS = 8;
  const MIN_CHARS = 2;
  const TYPING_PAUSE_MS = 250;

  const list = Object.assign(document.createElement("div"), { id: "suggestions", className: "suggestions", hidden: true });
  list.setAttribute("role", "listbox");
  list.setAttribute("aria-label", "Suggestions");
  search.form.append(list);
  search.setAttribute("role", "combobox");
  search.setAttribute("aria-autocomplete", "list");
  search.setAttribute("aria-controls", list.id);
  search.setAttribute("aria-expanded", "false");
  let timer, request;

  function show(options) {
    list.replaceChildren(...options);
    list.hidden = options.length === 0;
    search.setAttribute("aria-expanded", !list.hidden);
    search.removeAttribute("aria-activedescendant");
  }

  function close() {
    clearTimeout(timer);
    request?.abort();
    show([]);
  }

  // A row is a result of the Web Admin's search, or a device in a node's list.
  function toOption(row, n) {
    const link = row.querySelector("a");
    const details = [...row.querySelectorAll(":scope > small, td.code, td.code + .extra:not(.code)")];
    const text = (name, textContent) => Object.assign(document.createElement(name), { textContent });
    const option = Object.assign(document.createElement("a"), { id: `suggestion-${n}`, href: link.getAttribute("href"), tabIndex: -1 });
    option.setAttribute("role", "option");
    option.append(text("span", link.textContent), text("small", details.map((cell) => cell.firstChild?.textContent.trim()).filter(Boolean).join(" · ")));
    return option;
  }

  async function suggest() {
    request = new AbortController();
    const options = { headers: { accept: "text/html", "x-quire-refresh": "1" }, redirect: "error", signal: request.signal };
    const answer = await fetch(`${search.form.action}?${new URLSearchParams({ q: search.value })}`, options);
    const page = new DOMParser().parseFromString(answer.ok ? await answer.text() : "", "text/html");
    const rows = [...page.querySelectorAll('main .results li:has(> a), main tbody tr:has(> th a[href^="/devices/"])')];
    show(rows.slice(0, MAX_SUGGESTIONS).map(toOption));
  }

  search.addEventListener("input", () => {
    if (search.value.trim().length < MIN_CHARS) return close();
    clearTimeout(timer);
    request?.abort();
    list.querySelector("[aria-selected]")?.removeAttribute("aria-selected");
    search.removeAttribute("aria-activedescendant");
    // Enter still opens the results, which also explain a failure.
    timer = setTimeout(() => suggest().catch((error) => error.name === "AbortError" || show([])), TYPING_PAUSE_MS);
  });

  search.addEventListener("keydown", (event) => {
    const chosen = list.querySelector("[aria-selected]");
    if (event.key === "Enter" && chosen) {
      event.preventDefault();
      chosen.click();
    }
    if (list.hidden || !["ArrowDown", "ArrowUp"].includes(event.key)) return;

    event.preventDefault();
    const next = event.key === "ArrowDown"
      ? (chosen ? chosen.nextElementSibling : list.firstElementChild)
      : (chosen ? chosen.previousElementSibling : list.lastElementChild);
    chosen?.removeAttribute("aria-selected");
    search.removeAttribute("aria-activedescendant");
    if (!next) return;
    next.setAttribute("aria-selected", "true");
    next.scrollIntoView({ block: "nearest" });
    search.setAttribute("aria-activedescendant", next.id);
  });

  // The field keeps the focus during a click, so that the list is still there when the click ends.
  list.addEventListener("mousedown", (event) => event.preventDefault());
  search.addEventListener("blur", close);
})();
