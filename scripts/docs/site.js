// Turns a page's labelled examples into tabs, and fits its tables to the window. In the Markdown, an example is just a
// label paragraph such as "**Python**" followed by code blocks, so pages also read well without this script.
(() => {
  const LANGUAGES = ["Shell", "Python", "Node.js", "Rust"];
  const STORAGE_KEY = "leaselock-language";

  function isLabel(element) {
    return element?.matches("p:has(> strong)") && LANGUAGES.includes(element.textContent.trim());
  }

  /** Returns the consecutive examples starting at `firstLabel`. */
  function examplesFrom(firstLabel) {
    const examples = [];
    let next = firstLabel;
    while (isLabel(next)) {
      const example = { label: next, language: next.textContent.trim(), blocks: [] };
      for (next = next.nextElementSibling; next?.matches("pre"); next = next.nextElementSibling) {
        example.blocks.push(next);
      }
      examples.push(example);
    }
    return examples;
  }

  function create(tag, parent, properties) {
    return parent.appendChild(Object.assign(document.createElement(tag), properties));
  }

  function makeTabs(examples) {
    const tabs = Object.assign(document.createElement("div"), { className: "tabs" });
    examples[0].label.before(tabs);
    const list = create("div", tabs, { role: "tablist" });
    for (const { label, language, blocks } of examples) {
      const tab = create("button", list, { role: "tab", textContent: language });
      tab.addEventListener("click", () => choose(tab));
      create("div", tabs, { role: "tabpanel" }).append(...blocks);
      label.remove();
    }
    show(tabs, examples[0].language);
  }

  /** Selects the tab for `language`. Does nothing if this group has no such tab. */
  function show(tabs, language) {
    const buttons = [...tabs.querySelectorAll("[role=tab]")];
    const chosen = buttons.findIndex((button) => button.textContent === language);
    if (chosen < 0) return;
    tabs.querySelectorAll("[role=tabpanel]").forEach((panel, index) => {
      panel.hidden = index !== chosen;
      buttons[index].ariaSelected = String(index === chosen);
    });
  }

  function showEverywhere(language) {
    for (const tabs of document.querySelectorAll(".tabs")) show(tabs, language);
  }

  function choose(tab) {
    // Examples higher up the page change height too, so scroll to keep the clicked tab under the pointer.
    const top = tab.getBoundingClientRect().top;
    showEverywhere(tab.textContent);
    window.scrollBy({ top: tab.getBoundingClientRect().top - top, behavior: "instant" });
    localStorage.setItem(STORAGE_KEY, tab.textContent);
  }

  function fitTables() {
    for (const table of document.querySelectorAll(".table-wrapper")) {
      table.classList.remove("crowded", "very-crowded");
      for (const remedy of ["crowded", "very-crowded"]) {
        if (table.scrollWidth > table.clientWidth) table.classList.add(remedy);
      }
    }
  }

  for (const paragraph of document.querySelectorAll("main p")) {
    const examples = paragraph.isConnected ? examplesFrom(paragraph) : [];
    if (examples.length > 1) makeTabs(examples);
  }
  window.addEventListener("load", fitTables);
  window.addEventListener("resize", fitTables);
  showEverywhere(localStorage.getItem(STORAGE_KEY));
})();
