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
