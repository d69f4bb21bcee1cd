// Live refresh, the access check, relative times, row selection, the profile editor and Copy buttons. Every page also works without it.
//
// When the server reports a change, the page is fetched again and only the differences are applied, so that typed
// input, focus, open <details> and the scroll position stay.
"use strict";
(() => {
  const live = document.getElementById("live");
  let events;

  // The same words as `ago` in src/lib.rs.
  function ago(at) {
    const distance = Date.now() - Date.parse(at);
    const seconds = Math.floor(Math.abs(distance) / 1000);
    if (seconds < 2) return "now";
    const [length, unit] = [[1, "s"], [60, "min"], [3600, "h"], [86400, "days"]]
      .findLast(([length]) => seconds >= (length === 86400 ? 2 * length : length));
    const age = `${Math.floor(seconds / length)} ${unit}`;
    return distance < 0 ? `in ${age}` : `${age} ago`;
  }

  function updateAges() {
    for (const time of document.querySelectorAll("time")) {
      const age = ago(time.dateTime);
      if (time.textContent !== age) time.textContent = age;
    }
  }

  const rowBoxes = (parent) => [...parent.querySelectorAll("tbody .pick input:enabled")];

  // Makes the select-all boxes and the count match the selected rows.
  function updateSelection() {
    for (const all of document.querySelectorAll("[data-pick-all]")) {
      const boxes = rowBoxes(all.closest("table"));
      const hasAny = boxes.some((box) => box.checked);
      all.checked = hasAny && boxes.every((box) => box.checked);
      all.indeterminate = hasAny && !all.checked;
    }
    const count = document.querySelector("[data-pick-pages]:checked")?.dataset.pickPages ??
      rowBoxes(document).filter((box) => box.checked).length;
    const label = document.querySelector("[data-picked]");
    if (label && label.textContent !== `${count} selected`) label.textContent = `${count} selected`;
  }

  // `data-pick-pages` selects the rows of all pages, so it is cleared with any row.
  document.addEventListener("change", ({ target }) => {
    if (!target.matches(".pick input, [data-pick-pages]")) return;
    if (!target.closest("tbody")) {
      for (const box of rowBoxes(target.closest("table") ?? document)) box.checked = target.checked;
    }
    const allPages = document.querySelector("[data-pick-pages]");
    if (allPages && !target.checked) allPages.checked = false;
    updateSelection();
  });
  window.addEventListener("pageshow", updateSelection);

  // Marks the links of the settings' groups that are shown.
  function updateIndex() {
    for (const link of document.querySelectorAll(".settings .index a")) {
      link.ariaCurrent = document.getElementById(link.hash.slice(1)).offsetParent ? "true" : null;
    }
  }
  window.addEventListener("pageshow", updateIndex);
  window.addEventListener("hashchange", updateIndex);

  // Forms that the user has typed in. They are not updated, so their hidden fields keep matching what the user saw.
  const edited = new WeakSet();
  document.addEventListener("input", ({ target }) => target.form && edited.add(target.form));

  // The profile editor. What was typed survives the page's other buttons, as long as the server sends the same text.
  const editor = document.querySelector("textarea[data-draft]");
  if (editor) {
    const draftKey = `draft ${location.pathname}`;
    const draft = JSON.parse(sessionStorage.getItem(draftKey));
    if (draft?.base === editor.defaultValue) {
      editor.value = draft.text;
      edited.add(editor.form);
    }
    editor.addEventListener("input", () => {
      sessionStorage.setItem(draftKey, JSON.stringify({ base: editor.defaultValue, text: editor.value }));
    });

    // The editor has no line numbers, so a button with `data-editor-line` selects the line of an error.
    document.addEventListener("click", ({ target }) => {
      if (!target.dataset.editorLine) return;
      const lines = editor.value.split("\n");
      const index = Math.min(target.dataset.editorLine, lines.length) - 1;
      const start = lines.slice(0, index).reduce((length, line) => length + line.length + 1, 0);
      editor.focus();
      editor.setSelectionRange(start, start + (lines[index]?.length ?? 0));
      editor.scrollTop = editor.scrollHeight * index / lines.length - editor.clientHeight / 2;
    });

    // A button with `data-header-line` adds its line to the header. With `data-replaces`, the lines of the same key go.
    document.addEventListener("click", ({ target }) => {
      if (target.hasAttribute("data-drop-draft")) sessionStorage.removeItem(draftKey);
      if (!target.dataset.headerLine) return;
      const line = `//! ${target.dataset.headerLine}`;
      const replaced = target.hasAttribute("data-replaces") && `${line.split(":")[0]}:`;
      const lines = editor.value.split("\n").filter((old) => old !== line && !(replaced && old.startsWith(replaced)));
      const end = lines.findIndex((old) => !old.startsWith("//!"));
      lines.splice(end < 0 ? lines.length : end, 0, line);
      editor.value = lines.join("\n");
      editor.dispatchEvent(new Event("input", { bubbles: true }));
      editor.focus();
      const start = editor.value.indexOf(line);
      editor.setSelectionRange(start, start + line.length);
    });
  }

  // What a form acts on: its address and its hidden fields.
  function formTarget(form) {
    const hidden = [...form.querySelectorAll("input[type=hidden]")].map(({ name, value }) => `${name}=${value}`);
    return [form.getAttribute("action"), ...hidden].join(" ");
  }

  // A button's form is identified by its target, so that a click never reaches another row's device.
  function key(node) {
    const id = node.getAttribute?.("id") ?? "";
    if (id || node.nodeName !== "FORM") return `${node.nodeName}#${id}`;
    const hasFields = node.querySelector("input:not([type=hidden]), select, textarea");
    return `FORM ${hasFields ? node.getAttribute("action") : formTarget(node)}`;
  }

  function isInUse(form) {
    const question = form.closest("details.confirm");
    return edited.has(form) || question?.open || (question ?? form).contains(document.activeElement);
  }

  // Maps the children of `fresh` to those of `old`: first the ones around a form in use, then by key and order.
  function pair(old, fresh, inUse) {
    const pairs = new Map();
    const unpaired = new Set(old.childNodes);
    const childWith = (parent, node) => [...parent.children].find((child) => child.contains(node));
    for (const [oldForm, freshForm] of inUse) {
      if (!old.contains(oldForm)) continue;
      const [had, has] = [childWith(old, oldForm), childWith(fresh, freshForm)];
      if (had && has && key(had) === key(has) && !pairs.has(has) && unpaired.delete(had)) pairs.set(has, had);
    }
    const queues = new Map();
    for (const child of [...unpaired].reverse()) {
      const name = key(child);
      if (!queues.has(name)) queues.set(name, []);
      queues.get(name).push(child);
    }
    for (const child of fresh.childNodes) {
      const had = !pairs.has(child) && queues.get(key(child))?.pop();
      if (had) pairs.set(child, had);
    }
    return pairs;
  }

  // Changes `old` to match `fresh`.
  function patch(old, fresh, inUse) {
    if (old.nodeType !== Node.ELEMENT_NODE) {
      if (old.data !== fresh.data) old.data = fresh.data;
      return;
    }
    if (edited.has(old) || (old.hasAttribute("data-keep") && fresh.hasAttribute("data-keep"))) return;
    if (old.nodeName === "TIME" && old.dateTime === fresh.dateTime) return;
    for (const { name, value } of fresh.attributes) {
      if (name !== "open" && old.getAttribute(name) !== value) old.setAttribute(name, value);
    }
    for (const { name } of [...old.attributes]) {
      if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
    }
    const pairs = pair(old, fresh, inUse);
    const kept = new Set(pairs.values());
    for (const child of [...old.childNodes]) if (!kept.has(child)) child.remove();
    let cursor = old.firstChild;
    for (const child of [...fresh.childNodes]) {
      const had = pairs.get(child);
      // Moving an element would take its focus away, so the others move around it.
      if (had && (had === cursor || had.contains(document.activeElement))) cursor = had.nextSibling;
      else old.insertBefore(had ?? child, cursor);
      if (had) patch(had, child, inUse);
    }
  }

  // The URL that answers 204 while the user may still see this page.
  const accessUrl = document.querySelector("[data-access]")?.dataset.access;
  const ACCESS_CHECK_MS = 5000;
  // A form such as Log out ends the access itself, and the check must not cancel its navigation.
  let navigatedAt = -Infinity;
  window.addEventListener("beforeunload", () => { navigatedAt = performance.now(); });

  // Empties the page once the login has ended or its rights have changed, and loads what the user may see now.
  async function checkAccess() {
    if (!accessUrl || document.hidden) return;
    const options = { redirect: "manual", signal: AbortSignal.timeout(ACCESS_CHECK_MS) };
    const answer = await fetch(accessUrl, options).catch(() => null);
    const hasEnded = answer?.type === "opaqueredirect" || [205, 401].includes(answer?.status);
    if (!hasEnded || performance.now() - navigatedAt < ACCESS_CHECK_MS) return;
    const answersForm = document.querySelector("[data-static]");
    document.body.replaceChildren();
    if (answersForm) location.replace("/");
    else location.reload();
  }

  async function fetchAgain() {
    const answer = await fetch(location.href, { headers: { accept: "text/html", "x-quire-refresh": "1" } });
    if (answer.redirected) return checkAccess();
    if (!answer.ok && ![403, 404].includes(answer.status)) return;
    const fresh = new DOMParser().parseFromString(await answer.text(), "text/html").querySelector("main");
    const old = document.querySelector("main");
    if (!answer.ok) return old.replaceWith(fresh ?? old);
    const forms = [...fresh.querySelectorAll("form")];
    const counterpart = (form) => {
      const similar = forms.filter((other) => key(other) === key(form));
      return similar.find((other) => formTarget(other) === formTarget(form)) ?? similar[0];
    };
    const inUse = [...old.querySelectorAll("form")].filter(isInUse).map((form) => [form, counterpart(form)]);
    patch(old, fresh, inUse.filter(([, found]) => found));
    updateAges();
    updateSelection();
    updateIndex();
  }

  // One fetch at a time; a change during a fetch causes one more.
  let [wanted, busy] = [false, false];
  async function refresh() {
    wanted = true;
    if (busy) return;
    busy = true;
    while (wanted) {
      wanted = false;
      await fetchAgain().catch(() => {});
    }
    busy = false;
  }

  function showState(text, state) {
    live.textContent = text;
    live.className = `live ${state}`;
  }

  // A hidden page holds no connection: browsers open only six to a server, for all pages together.
  function subscribe() {
    events?.close();
    if (document.hidden) return;
    const source = events = new EventSource(`/events?of=${encodeURIComponent(location.pathname)}`);
    // Something may have changed before the stream was open.
    source.onopen = () => { showState("live", "on"); refresh(); };
    source.onerror = () => {
      showState("not connected", "off");
      checkAccess();
      // Browsers give up after an error status, such as a proxy's while the server restarts.
      if (source.readyState === EventSource.CLOSED) setTimeout(() => source === events && subscribe(), 5000);
    };
    source.addEventListener("change", refresh);
  }

  // The Clipboard API is missing over plain HTTP.
  document.addEventListener("click", async ({ target }) => {
    const box = target.dataset?.copy && document.getElementById(target.dataset.copy);
    if (!box) return;
    box.select();
    const copied = document.execCommand("copy") ||
      await navigator.clipboard?.writeText(box.value).then(() => true, () => false);
    target.textContent = copied ? "Copied" : "Press Ctrl+C";
    setTimeout(() => { target.textContent = "Copy"; }, 3000);
  });

  // A filter applies as soon as it is chosen.
  document.addEventListener("change", ({ target }) => target.hasAttribute("data-submit") && target.form.requestSubmit());

  // An oversized file is refused before it is sent.
  document.addEventListener("change", ({ target }) => {
    const limit = Number(target.dataset.maxBytes);
    if (!limit) return;
    const message = `The file is larger than ${limit >> 20} MB: remove other columns, or split it.`;
    target.setCustomValidity(target.files[0]?.size > limit ? message : "");
    target.reportValidity();
  });

  document.addEventListener("keydown", ({ key: pressed, target }) => {
    const question = pressed === "Escape" && target.closest?.("details:is(.confirm, .drawer)[open]");
    if (!question) return;
    question.open = false;
    question.querySelector("summary").focus();
  });

  updateAges();
  setInterval(updateAges, 1000);
  // `data-pending` marks work whose end causes no event.
  setInterval(() => !busy && !document.hidden && document.querySelector("[data-pending]") && refresh(), 2000);
  setInterval(checkAccess, ACCESS_CHECK_MS);
  document.addEventListener("visibilitychange", checkAccess);
  if (!live || document.querySelector("[data-static]")) return;
  subscribe();
  document.addEventListener("visibilitychange", subscribe);
  window.addEventListener("pagehide", () => events?.close());
})();

document.addEventListener("click", (event) => {
  if (event.target.closest("[data-print]")) window.print();
});
